package integration

import (
	"bufio"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/net/http2"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

// A reader is a server of others that responds with the host and the path that it has read.
type reader struct{ name, addr string }

// ask returns what a server reads in a request: "host path", or "" if it refuses.
func (s reader) ask(head string) (reading string, err error) {
	res, err := harness.RoundTrip(s.addr, harness.Request{Raw: head + "\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"})
	if err != nil || res.Status != http.StatusOK {
		return "", err
	}
	return string(res.Body), nil
}

// guarded reports whether a server that reads this takes the request for one that a rule is for.
func guarded(reading string) bool {
	host, p, _ := strings.Cut(reading, " ")
	host, _, _ = strings.Cut(strings.ToLower(host), ":")
	host = strings.TrimSuffix(host, ".")
	return (host == "pay.example" || host == "127.0.0.1") && path.Clean("/"+p) == "/payments"
}

// TestReadings sends odd requests without a key through the proxy to common servers: none may get
// one that it takes for a guarded one. UPDATE_GOLDEN=1 writes what they read without the proxy to
// readings.txt, by which internal/proxy is tested and fuzzed.
func TestReadings(t *testing.T) {
	t.Parallel()
	servers := readers(t)
	const table = "../../internal/proxy/router/testdata/normalizations.txt"
	if os.Getenv("UPDATE_GOLDEN") != "" {
		writeReadings(t, table, servers)
	}
	text, err := os.ReadFile(table)
	if err != nil {
		t.Fatal(err)
	}
	var heads []string
	for line := range strings.Lines(string(text)) {
		quoted, _, _ := strings.Cut(line, "\t")
		if head, err := strconv.Unquote(quoted); err == nil {
			heads = append(heads, head)
		}
	}
	seed := rand.Uint64()
	for random := rand.New(rand.NewPCG(seed, 0)); len(heads) < 800; {
		heads = append(heads, oddHead(random))
	}
	for _, s := range servers {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + s.addr, Routes: `
  - {name: payments, path: /payments, host: pay.example}
  - {name: own, path: /payments, host: 127.0.0.1}`})
			for _, head := range heads {
				reading, err := reader{addr: p.Addr}.ask(head)
				if err != nil || guarded(reading) {
					t.Errorf("%q goes through unguarded and is read as %q, %v (seed %d)", head, reading, err, seed)
				}
			}
		})
	}
}

// TestReadingsOverHTTP2: a :path or an :authority that HTTP/1.1 has no words for reaches nobody.
func TestReadingsOverHTTP2(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `  - {name: payments, path: /payments, host: pay.example}`)
	for _, header := range [][]string{
		{":authority", "pay.example", ":path", "/payments HTTP/1.1"},
		{":authority", "pay.example", ":path", "/payments x"},
		{":authority", "pay.example", ":path", "/payments#x"},
		{":authority", "pay.example", ":path", "payments"},
		{":authority", "pay.example", ":path", "foo:payments"},
		{":authority", "pay.example", ":path", "http://x/payments"},
		{":authority", "pay.example", ":path", "/payments\tx"},
		{":authority", "pay.example", ":path", "//x/payments"},
		{":authority", "pay.example", ":path", "*"},
		{":authority", "pay.example:80:80", ":path", "/payments"},
		{":authority", "u@pay.example", ":path", "/payments"},
		{":path", "/payments", "host", "pay.example"},
		{":authority", "pay.example", ":path", "/payments", "host", "x"},
	} {
		c := harness.NewFrameClient(t, p)
		if err := c.SendHeaders(1, true, append([]string{":method", "POST", ":scheme", "http"}, header...)...); err != nil {
			t.Fatal(err)
		}
		refused := false
		for !refused {
			frame, err := c.ReadFrame()
			if err != nil {
				t.Fatalf("%q: %v", header, err)
			}
			response, ok := frame.(*http2.MetaHeadersFrame)
			_, reset := frame.(*http2.RSTStreamFrame)
			if refused = reset || ok; ok && response.PseudoValue("status") != "400" {
				t.Errorf("%q: status %s", header, response.PseudoValue("status"))
			}
		}
	}
	up.WantExecutions(t, 0)
}

// writeReadings writes the table: odd requests, and random ones that some server takes for guarded.
func writeReadings(t *testing.T, file string, servers []reader) {
	table := "# What servers read in a request, as host and path; - if they refuse. Made by asking them, see test/integration/normalization_test.go.\n# request"
	for _, s := range servers {
		table += "\t" + s.name
	}
	random := rand.New(rand.NewPCG(0, 0))
	for i, odd := 0, oddHeads(); i < 5000; i++ {
		head, keep := "", i < len(odd)
		if keep {
			head = odd[i]
		} else {
			head = oddHead(random)
		}
		line := fmt.Sprintf("\n%q", head)
		if strings.Contains(table, line+"\t") {
			continue
		}
		for _, s := range servers {
			reading, err := s.ask(head)
			keep = keep || guarded(reading)
			if err != nil || reading == "" {
				line += "\t-"
			} else {
				line += fmt.Sprintf("\t%q", reading)
			}
		}
		if keep {
			table += line
		}
	}
	harness.WriteFile(t, file, table+"\n")
}

// oddHeads are requests that servers are known to read in different ways.
func oddHeads() (heads []string) {
	for _, target := range []string{
		"/payments", "/payments/", "//payments", "/./payments", "/x/../payments", "/x/..;/payments", "/payments;a=1", "/%70ayments", "/%2570ayments",
		"/payments%2F", "/%2Fpayments", "/x%2F..%2Fpayments", "/%2e/payments", "/payments%00", "/payments%00x", "/payments%23x", "/payments%3Fx", "/payments%20", "/payments%0a",
		"/payments#x", "/payments#/../x", "/x#/../payments", "/payments?#", `/payments\`, `\payments`, `/x\..\payments`, `/x/..\payments`, "//x/payments", "//x:80/payments", "///x/payments", "//u@x//../payments",
		"payments", "?/payments", "foo:payments", "foo:/payments", "http:payments", "http:/payments", "http:///payments", "http://x/payments", "HTTP://pay.example/payments", "http://u:p@pay.example:81/payments",
		"http://pay.example", "http://pay.example?/payments", "/http://pay.example/payments", "/payments\xa0", "/\xa0/../payments", "/payments\xc3\xa0", "/payments\t", "/\tpayments", "/pay\tments", "/payments\x00", "/payments\x7f", "/payments x",
		"/PAYMENTS", "/payments.", "/payments:80", "/payments%", "/payments%zz", "/%u002fpayments", "/%c0%afpayments", "*", "",
	} {
		heads = append(heads, "POST "+target+" HTTP/1.1\r\nHost: pay.example")
	}
	for _, host := range []string{
		"\r\nHost:", "", "\r\nHost: PAY.example", "\r\nHost: pay.example.", "\r\nHost: pay.example..", "\r\nHost: pay.example:80", "\r\nHost: pay.example:", "\r\nHost: pay.example:x", "\r\nHost: pay.example:80:80", "\r\nHost: pay.example.:80",
		"\r\nHost: x\r\nHost: pay.example", "\r\nHost: pay.example\r\nHost: x", "\r\nHost: pay.example, x", "\r\nHost: pay.example x", "\r\nHost: pay.example/x", "\r\nHost: pay.example\\x", "\r\nHost: pay.example?x", "\r\nHost: pay.example#x", "\r\nHost: u@pay.example",
		"\r\nHost: pay%2eexample", "\r\nHost: pa\xady.example", "\r\nHost: pay.example\t", "\r\nHost: pay.\texample", "\r\nHost : pay.example", "\r\nHost:\r\n pay.example", "\r\nHost: [::1]", "\r\nHost: [pay.example]", "\r\nHost: pay.example;x", "\r\nHost: pay.example\xa0",
	} {
		for _, version := range []string{"HTTP/1.1", "HTTP/1.0"} {
			heads = append(heads, "POST /payments "+version+host)
		}
	}
	for _, version := range []string{"", " HTTP/0.9", " HTTP/1.2", " HTTP/2.0", " http/1.1", "  HTTP/1.1"} {
		heads = append(heads, "POST /payments"+version+"\r\nHost: pay.example")
	}
	return heads
}

// oddHead is a request with a random target.
func oddHead(random *rand.Rand) string {
	pieces := []string{
		"/", "//", `\`, "x", ".", "..", "/./", "/../", "/x/../", ";", ";a=1", "%2e", "%2E%2e", "%2F", "%5c", "%70", "%2570", "%252F", "%00", "%23", "%3F", "%3B", "?", "#", "\xa0", "\xc3\xa0", "%a0", "%", "%zz", "\t", "@",
		":", ":80", "[", "|", "%0a", "%0d", "%20", "+", "%09", "*", "\x80", "%c0%af", "%u002f", "\xef\xbb\xbf", "\xff", "&", "=", "'", `"`, "<", "`", "{", "^", "http:", "http://pay.example",
	}
	target := "/"
	if random.IntN(8) == 0 {
		target = ""
	}
	for range random.IntN(5) {
		target += pieces[random.IntN(len(pieces))]
	}
	target += []string{"payments", "/payments", "/%70ayments", "/../payments", "PayMents"}[random.IntN(5)]
	for range random.IntN(4) {
		target += pieces[random.IntN(len(pieces))]
	}
	return "POST " + target + " HTTP/1.1\r\nHost: pay.example"
}

// nodeReader reads a target as Express does, which ignores case, and as a URL.
const nodeReader = `
const http = require('http'), url = require('url')
const decode = p => { try { return decodeURIComponent(p) } catch { return p } }
const serve = (port, read) => http.createServer((req, res) => {
  try {
    res.end((req.headers.host || '') + ' ' + decode(read(req)))
  } catch {
    res.writeHead(400).end()
  }
}).listen(port, '127.0.0.1')
serve(process.argv[1], req => url.parse(req.url).pathname.toLowerCase())
serve(process.argv[2], req => new URL(req.url, 'http://' + (req.headers.host || 'none')).pathname)
`

// readers starts the servers.
func readers(t *testing.T) []reader {
	t.Helper()
	dir, all := t.TempDir(), []reader{}
	add := func(name string) (port int) {
		port = testenv.FreePort()
		all = append(all, reader{name, harness.LocalAddr(port)})
		return port
	}
	run := func(name string, args ...string) {
		cmd := exec.Command(testenv.RequireProgram(t, name), args...)
		cmd.Stderr = os.Stderr
		harness.StartCommand(t, cmd)
	}
	nginx, lighttpd := filepath.Join(dir, "nginx.conf"), filepath.Join(dir, "lighttpd.conf")
	harness.WriteFile(t, nginx, fmt.Sprintf(`daemon off; master_process off; error_log stderr crit; pid %[1]s/pid; events {}
http { access_log off; client_body_temp_path %[1]s/a; proxy_temp_path %[1]s/b; fastcgi_temp_path %[1]s/c; uwsgi_temp_path %[1]s/d; scgi_temp_path %[1]s/e;
server { listen 127.0.0.1:%[2]d; return 200 "$host $uri"; } }`, dir, add("nginx")))
	run("nginx", "-e", "stderr", "-c", nginx)
	harness.WriteFile(t, lighttpd, fmt.Sprintf(`server.document-root = %q
server.bind = "127.0.0.1"
server.port = %d
server.errorlog = "/dev/null"
server.compat-module-load = "disable"
server.modules = ("mod_scgi")
scgi.server = ("" => (("host" => "127.0.0.1", "port" => %d, "check-local" => "disable")))`, dir, add("lighttpd"), scgiReader(t)))
	run("lighttpd", "-D", "-f", lighttpd)
	run("node", "-e", nodeReader, strconv.Itoa(add("Express")), strconv.Itoa(add("Node")))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, r.Host+" "+r.URL.Path)
	}))
	t.Cleanup(server.Close)
	all = append(all, reader{"Go", server.Listener.Addr().String()})
	for _, s := range all {
		harness.Eventually(t, s.name+" ready", func() bool { _, err := harness.RoundTrip(s.addr, harness.Request{}); return err == nil })
	}
	return all
}

// scgiReader serves SCGI, by which lighttpd says what it has read.
func scgiReader(t *testing.T) (port int) {
	t.Helper()
	l := harness.Listen(t)
	harness.ServeConns(t, l, func(c net.Conn) {
		r := bufio.NewReader(c)
		length, _ := r.ReadString(':')
		n, _ := strconv.Atoi(strings.TrimSuffix(length, ":"))
		header := make([]byte, n)
		if _, err := io.ReadFull(r, header); err != nil {
			return
		}
		env := map[string]string{}
		for f := strings.Split(string(header), "\x00"); len(f) > 1; f = f[2:] {
			env[f[0]] = f[1]
		}
		fmt.Fprintf(c, "Status: 200\r\n\r\n%s %s", env["HTTP_HOST"], env["SCRIPT_NAME"]+env["PATH_INFO"])
	})
	return l.Addr().(*net.TCPAddr).Port
}
