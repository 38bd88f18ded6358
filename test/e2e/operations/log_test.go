package operations

import (
	"bufio"
	"bytes"
	"fmt"
	"os"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// An unread log pipe must not block requests or shutdown, and closing the pipe must not kill the
// process.
func TestStalledLogReaderDoesNotBlock(t *testing.T) {
	t.Parallel()
	for name, readerResumes := range map[string]bool{"reader resumes": true, "never read": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			log, stderr, err := os.Pipe()
			if err != nil {
				t.Fatal(err)
			}
			defer log.Close()
			up, p := harness.NewUpstream(t, harness.Created), harness.NewProxy(t)
			p.Stderr = stderr
			route := strings.Repeat("long", 1000) // makes every log line long
			harness.WriteFile(t, p.ConfigFile, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: "  - {name: " + route + ", path: /pay}"}.YAML(p.Addr, p.AdminAddr))
			p.Launch("serve", "--config", p.ConfigFile)
			stderr.Close()
			const requests = 400
			for range requests {
				p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
			}
			up.WantExecutions(t, requests)
			dropped := p.Metric(t, "idemproxy_log_dropped_lines_total")
			if dropped == 0 {
				t.Error("got no dropped log lines, want some")
			}
			if readerResumes {
				lines, line := bufio.NewReader(log), ""
				for !strings.Contains(line, "log lines dropped") {
					if line, err = lines.ReadString('\n'); err != nil {
						t.Fatalf("the log does not report the dropped lines: %v", err)
					}
				}
				if dropped = p.Metric(t, "idemproxy_log_dropped_lines_total"); !strings.Contains(line, fmt.Sprintf(`"lines":%v,`, dropped)) {
					t.Errorf("got log line %q, want it to report %v dropped lines", line, dropped)
				}
				log.Close()
				p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
				harness.Eventually(t, "counted", func() bool { return p.Metric(t, "idemproxy_log_dropped_lines_total") > dropped })
			}
			p.Stop()
		})
	}
}

// Errors from net/http quote the malformed input, which may contain secrets. The proxy must
// therefore log only the start of such an error message.
func TestMalformedResponseIsNotLeaked(t *testing.T) {
	t.Parallel()
	const secret = "secret-0123456789"
	up := harness.NewRawUpstream(t, harness.RawCreated)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `
  - {name: plain, path: /pay}
  - {name: asks, path: /asks, replay_auth: {url: "` + up.URL + `/check"}}`})
	p.AddSecrets(secret)
	replayed := harness.Request{Target: "/asks", Key: harness.NewKey()}
	p.Send(t, replayed).WantFresh(t, 201)
	const ok = "HTTP/1.1 200 OK\r\n"
	for _, garbage := range []string{
		secret, "HTTP/1.1 " + secret, "HTTP/" + secret + " 200 OK", ok + secret, ok + "Set-Cookie " + secret + ": x", ok + " " + secret,
		ok + "Content-Length: " + secret, ok + "Transfer-Encoding: " + secret, ok + "Transfer-Encoding: chunked\r\nTrailer: " + secret + ",Content-Length",
		ok + "Transfer-Encoding: chunked\r\n\r\n0\r\n" + secret,
	} {
		up.SetHandler(harness.RawResponse(garbage + "\r\n\r\n"))
		guarded := harness.Request{Key: harness.NewKey()}
		for _, req := range []harness.Request{guarded, replayed, {Target: "/free"}, {Target: "/free", Method: strings.Repeat(secret, 3000)}} {
			if res, err := harness.RoundTrip(p.Addr, req); err == nil && bytes.Contains(res.Body, []byte(secret)) {
				t.Errorf("the response leaks part of %q:\n%s", garbage, res)
			}
		}
		up.WantKeyExecutions(t, guarded.Key, 1)
	}
	harness.Eventually(t, "logged", func() bool { return strings.Contains(p.Log.String(), "malformed MIME header") })
}
