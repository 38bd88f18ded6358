//go:build linux

package legacy

import (
	"net"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"idemproxy/test/support/testenv"
)

// The Location comes from Debian's status.conf.
const statusConf = apache + `LoadModule authz_host_module {root}/usr/lib/apache2/modules/mod_authz_host.so
LoadModule status_module {root}/usr/lib/apache2/modules/mod_status.so
LoadModule remoteip_module {root}/usr/lib/apache2/modules/mod_remoteip.so
<Location /server-status>
  SetHandler server-status
  Require local
</Location>
`

// TestServerStatusStaysPrivate checks "Every client is localhost" in
// docs/guides/reverse-proxies.md.
func TestServerStatusStaysPrivate(t *testing.T) {
	testenv.RequireProgram(t, "nginx")
	remedy, local := guideBlock(t, "apache"), net.IPv4(127, 0, 0, 1)
	for _, test := range []struct {
		name, conf string
		want       int
	}{{"stock", "", 200}, {"remedy", remedy, 403}} {
		t.Run(test.name, func(t *testing.T) {
			u := startStatusPage(t, test.conf)
			for _, client := range ownAddresses(t) {
				loopback := net.IPv6loopback
				if client.To4() != nil {
					loopback = local
					wantStatusPage(t, client, u.addr, "", 403)
				}
				for _, addr := range startProxyAndGateway(t, u, loopback) {
					for _, forged := range []string{"", "127.0.0.1", "::1, 127.0.0.1", "nonsense,"} {
						wantStatusPage(t, client, addr, forged, test.want)
					}
					// This machine may have no private address, so also relay a private client's
					// forgery.
					wantStatusPage(t, loopback, addr, "127.0.0.1, 10.0.0.5", test.want)
				}
			}
			wantStatusPage(t, local, u.addr, "", 200)
		})
	}
	t.Run("RemoteIPTrustedProxy admits private clients", func(t *testing.T) {
		u := startStatusPage(t, strings.ReplaceAll(remedy, "Internal", "Trusted"))
		wantStatusPage(t, local, u.addr, "203.0.113.5", 403)
		wantStatusPage(t, local, u.addr, "10.0.0.5", 200)
	})
}

func guideBlock(t *testing.T, language string) string {
	t.Helper()
	page, err := os.ReadFile("../../../docs/guides/reverse-proxies.md")
	m := regexp.MustCompile("(?s)```" + language + "[^\n]*\n(.*?)```").FindSubmatch(page)
	if m == nil {
		t.Fatalf("the guide has no %s block (error: %v)", language, err)
	}
	return string(m[1])
}

func startStatusPage(t *testing.T, conf string) *upstream {
	t.Helper()
	s := servers[0]
	s.files = map[string]string{"apache.conf": statusConf + "KeepAlive Off\n" + conf, "pay.php": php, "nginx.conf": shopNginxConf}
	return s.run(t)
}

// startProxyAndGateway returns the addresses of a new proxy, and of an nginx with the guide's
// location in front of it.
func startProxyAndGateway(t *testing.T, u *upstream, host net.IP) []string {
	t.Helper()
	free := func() string { return net.JoinHostPort(host.String(), strconv.Itoa(testenv.FreePort())) }
	proxy, gateway := free(), free()
	cmd := testenv.Command(testenv.RequireBinary(t), "serve", "--upstream", "http://"+u.addr)
	cmd.Env = append(cmd.Env, "IDEMPROXY_SERVER_LISTEN="+proxy, "IDEMPROXY_ADMIN_LISTEN=", "IDEMPROXY_STORE_TYPE=memory")
	testenv.StartProcess(t, cmd, testenv.Listens(proxy))
	site := "server { listen " + gateway + ";\n" + strings.ReplaceAll(guideBlock(t, "nginx"), "127.0.0.1:8080", proxy) + "}"
	if err := os.WriteFile(u.dir+"/shop.conf", []byte(site), 0o644); err != nil {
		t.Fatal(err)
	}
	nginx := spawn(t, "nginx -e stderr -c "+u.dir+"/nginx.conf")
	t.Cleanup(func() { nginx.Stop(syscall.SIGTERM, stopGrace) })
	testenv.Eventually(t, "nginx to be ready", func() bool { return isListening(gateway) })
	return []string{proxy, gateway}
}

// ownAddresses returns this machine's addresses that a server on the loopback interface takes for
// remote clients.
func ownAddresses(t *testing.T) (ips []net.IP) {
	t.Helper()
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		t.Fatal(err)
	}
	for _, addr := range addrs {
		if n, ok := addr.(*net.IPNet); ok && n.IP.IsGlobalUnicast() {
			ips = append(ips, n.IP)
		}
	}
	if len(ips) == 0 {
		t.Skip("this machine has only loopback addresses")
	}
	return ips
}

func wantStatusPage(t *testing.T, from net.IP, addr, forwardedFor string, want int) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+addr+"/server-status", nil)
	if err != nil {
		t.Fatal(err)
	}
	if forwardedFor != "" {
		req.Header.Set("X-Forwarded-For", forwardedFor)
	}
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: from}}
	res, err := (&http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if res.StatusCode != want {
		t.Errorf("from %s to %s with X-Forwarded-For %q: got %d, want %d", from, addr, forwardedFor, res.StatusCode, want)
	}
}
