package integration

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// frontProxies returns the proxies that we ship or document, with only their addresses and paths
// replaced. ADMIN stands for the port of idemproxy's probes. Envoy is missing because Debian has no
// package for it.
func frontProxies(t *testing.T) []otherProxy {
	t.Helper()
	haproxy := func(name, serverOptions string) otherProxy {
		config := regexp.MustCompile(`"\$\{PROXY\S*" port 9090`).ReplaceAllString(readFile(t, "deploy/docker/haproxy/haproxy.cfg"), "TO port ADMIN "+serverOptions)
		config = strings.NewReplacer("bind :8080", "bind FROM", "127.0.0.1:8404", testenv.FreeAddr()).Replace(config)
		return otherProxy{name: name, program: "haproxy", args: "-db -f DIR/config", config: config}
	}
	cert, key := harness.NewCA(t).Issue("front", "front")
	server := strings.NewReplacer("listen 443", "listen FROM", "proxies:8080", "TO", "/tmp/certificate", cert, "/tmp/key", key).Replace(readFile(t, "deploy/docker/legacy/nginx.conf"))
	nginx, _, _ := strings.Cut(nginxConfig, "server { listen")
	return []otherProxy{
		haproxy("HAProxy", ""),
		haproxy("HAProxy HTTP2", guideSnippet(t, "`(proto h2 [^`]+)`")),
		documentedNginx(t),
		{name: "nginx of the legacy example", program: "nginx", args: "-e stderr -p DIR -c DIR/config", config: nginx + server + "}"},
		nghttpxProxy,
		documentedTraefik(t),
	}
}

// documentedTraefik returns Traefik with the example configuration.
func documentedTraefik(t *testing.T) otherProxy {
	t.Helper()
	config := strings.NewReplacer("127.0.0.1:8080", "TO", "9090", "ADMIN").Replace(readFile(t, "examples/gateways/traefik.yaml"))
	return otherProxy{name: "Traefik", program: "traefik", args: "--entrypoints.web.address=FROM --providers.file.filename=DIR/config.yaml", config: config, suffix: ".yaml"}
}

// The response to an abandoned form outlives the window only if the proxy in front of idemproxy
// passes on the browser's disconnect.
func TestAbandonedFormBehindProxies(t *testing.T) {
	t.Parallel()
	for _, o := range frontProxies(t) {
		t.Run(o.name, func(t *testing.T) {
			t.Parallel()
			checkAbandonedForm(t, o)
		})
	}
}

func checkAbandonedForm(t *testing.T, o otherProxy) {
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created,
		`  - {name: checkout, path: /checkout, preset: form, key_from: [{fingerprint: 4s}], identity: {from: [{cookie: session}]}}`)
	_, admin, _ := net.SplitHostPort(p.AdminAddr)
	o.config = strings.ReplaceAll(o.config, "ADMIN", admin)
	from, scheme := testenv.FreeAddr(), "http://"
	if strings.Contains(o.config, "ssl_certificate") {
		scheme = "https://"
	}
	o.start(t, from, p.Addr)
	browser := &http.Client{Timeout: harness.Timeout, Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	submit := func(ctx context.Context, body string) (status int) {
		req, _ := http.NewRequestWithContext(ctx, http.MethodPost, scheme+from+"/checkout", strings.NewReader(body))
		req.Host, req.Header = "api.example.com", http.Header{"Cookie": {"session=ann"}, "Content-Type": {"application/x-www-form-urlencoded"}}
		res, err := browser.Do(req)
		if err != nil {
			return 0
		}
		defer res.Body.Close()
		return res.StatusCode
	}
	awaitWindow := func() {
		req := harness.FormRequest("/checkout", harness.Unique("item=clock"))
		req.Header = append(req.Header, "Cookie: session=bob")
		p.AwaitExpiry(t, req)
	}
	harness.Eventually(t, o.name+" to be ready", func() bool { return submit(t.Context(), "item=probe") == 201 })

	const order = "item=tea"
	g, abandoned := harness.NewGate(t), make(chan int, 1)
	up.SetHandler(harness.Gated(g, harness.Created))
	ctx, closeTab := context.WithCancel(t.Context())
	go func() { abandoned <- submit(ctx, order) }()
	g.AwaitArrival(t)
	closeTab()
	harness.Receive(t, "the browser to give up", abandoned)
	up.SetHandler(harness.Created)
	awaitWindow() // gives both proxies time to notice the disconnect
	g.Open()
	p.AwaitMetrics(t, map[string]float64{`in_flight{route="checkout"}`: 0})
	awaitWindow()

	if status := submit(t.Context(), order); status != 201 {
		t.Errorf("resubmission: got status %d, want 201", status)
	}
	up.WantBodyExecutions(t, order, 1)
}
