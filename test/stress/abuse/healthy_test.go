package abuse

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// runHealthy measures legitimate load, during which no payment may fail, and records it in its
// summary.
func (s scenario) runHealthy(t *testing.T, load func(*harness.Proxy)) {
	t.Helper()
	r := s.measure(t, load)
	if r.failed > 0 {
		t.Errorf("%d payments failed at the first attempt, want none; the first got %v", r.failed, r.firstFailure)
	}
	healthySummary.add(t, s.Description, r)
}

func formatSize(bytes int) string {
	if bytes%(1<<30) == 0 {
		return fmt.Sprint(bytes>>30, " GiB")
	}
	return fmt.Sprint(bytes>>20, " MiB")
}

// browse starts n keep-alive clients within a second. Each makes the given number of requests, one
// per second, and all of them must succeed. The connections stay open.
func (cr *crowd) browse(p *harness.Proxy, n, requests int) {
	var results failures
	var clients sync.WaitGroup
	running := make(chan struct{}, 16) // keeps a busy machine from turning steady load into a burst
	for i := range n {
		clients.Go(func() {
			time.Sleep(time.Duration(i) * time.Second / time.Duration(n))
			running <- struct{}{}
			c, err := cr.dial(p)
			if err == nil {
				err = c.get("/page")
			}
			<-running
			for sent := 1; sent < requests && err == nil; sent++ {
				time.Sleep(time.Second)
				running <- struct{}{}
				err = c.get("/page")
				<-running
			}
			results.add(err)
		})
	}
	clients.Wait()
	results.wantNone(cr.t, "keep-alive clients")
}

func TestHealthyKeepAliveClients(t *testing.T) {
	clients := newCrowd(t)
	scenario{
		Description: "900 keep-alive clients make one request per second each", Memory: smallContainer, Upstream: clients.ServeHTTP,
	}.runHealthy(t, func(p *harness.Proxy) { clients.browse(p, 900, 4) })
}

// downloadSize is larger than the socket buffers, so that the proxy has to wait for a slow client.
const downloadSize = 6_000_000

// download reads 100 kB per second until the event, and then the rest at full speed.
func (cr *crowd) download(c *rawClient) (func() error, error) {
	_ = c.Conn.(*net.TCPConn).SetReadBuffer(128 << 10)
	body, err := c.send(getRequest("/download"), http.StatusOK)
	if err != nil {
		return nil, err
	}
	done := make(chan error, 1)
	go func() {
		var err error
		for buffer := make([]byte, 20_000); err == nil; {
			select {
			case <-cr.event:
			case <-time.After(200 * time.Millisecond):
			}
			_, err = io.ReadFull(body, buffer)
		}
		if err == io.EOF { // a truncated body ends with io.ErrUnexpectedEOF
			err = nil
		}
		done <- err
	}()
	return func() error { return <-done }, nil
}

func TestHealthyDownloads(t *testing.T) {
	const downloads = 150
	clients, file := newCrowd(t), make([]byte, downloadSize)
	scenario{
		Description: "150 downloads run at 100 kB/s, and then 1,000 clients arrive, and WebSockets until one is rejected", Memory: smallContainer,
		Upstream: func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/download" {
				clients.ServeHTTP(w, r)
				return
			}
			w.Header().Set("Content-Length", strconv.Itoa(len(file)))
			_, _ = w.Write(file)
		},
		Finish: func() { clients.finish().wantNone(t, "downloads") },
	}.runHealthy(t, func(p *harness.Proxy) {
		if n := clients.fill(p, clients.download, downloads); n < downloads {
			t.Errorf("%d downloads were admitted, want %d", n, downloads)
		}
		// long enough for a download to be mistaken for a stalled client
		time.Sleep(2 * time.Second)
		clients.browse(p, 1000, 1)
		if clients.fill(p, clients.webSocket, 3000); !clients.full.Load() {
			t.Error("the memory never ran out")
		}
	})
}

// grpcMessage is an empty message with its length prefix.
var grpcMessage = make([]byte, 5)

// serveGRPC sends two messages per second until the event, and then ends the stream with status OK.
func (cr *crowd) serveGRPC(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/grpc")
	for r.Context().Err() == nil {
		_, _ = w.Write(grpcMessage)
		_ = http.NewResponseController(w).Flush()
		select {
		case <-time.After(500 * time.Millisecond):
		case <-cr.event:
			w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
			return
		}
	}
}

// subscribe opens a bidirectional gRPC stream, sends one message, and only receives from then on.
// It returns once the stream is open. The check waits for the stream's end.
func subscribe(t *testing.T, client *http.Client, p *harness.Proxy) (check func() error, err error) {
	body, sender := io.Pipe()
	go sender.Write(grpcMessage)
	req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+p.Addr+"/feed.Feed/Subscribe", body)
	req.Header.Set("Content-Type", "application/grpc")
	req.Header.Set("Te", "trailers")
	res, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	if res.StatusCode == http.StatusServiceUnavailable || res.Header.Get("Grpc-Status") == "14" { // UNAVAILABLE
		res.Body.Close()
		return nil, errRejected
	}
	return func() error {
		defer res.Body.Close()
		n, err := io.Copy(io.Discard, res.Body)
		if status := res.Trailer.Get("Grpc-Status"); err == nil && (n == 0 || status != "0") {
			return fmt.Errorf("got %d bytes and gRPC status %q, want messages and status 0", n, status)
		}
		return err
	}, nil
}

func TestHealthyGRPCStreams(t *testing.T) {
	const connections, streams = 8, 100
	clients := newCrowd(t)
	scenario{
		Description: "800 bidirectional gRPC streams on which only the server sends", Memory: largeContainer,
		Upstream: clients.serveGRPC, H2C: true,
		Finish: func() { clients.finish().wantNone(t, "running streams") },
	}.runHealthy(t, func(p *harness.Proxy) {
		var opened failures
		for range connections {
			client := harness.H2CClient(t)
			for range streams {
				check, err := subscribe(t, client, p)
				if opened.add(err); err == nil {
					clients.checks = append(clients.checks, check)
				}
			}
			// so that earlier streams have long been silent when later ones arrive
			time.Sleep(300 * time.Millisecond)
		}
		opened.wantNone(t, "new streams")
	})
}

func TestHealthyRequestsBesideWaitingClients(t *testing.T) {
	const each = 1500
	clients := newCrowd(t)
	scenario{
		Description: "1,500 WebSockets and 1,500 long polls wait, while 200 clients make unguarded requests", Memory: largeContainer,
		Upstream: clients.ServeHTTP,
		Finish:   func() { clients.finish().wantNone(t, "waiting clients") },
	}.runHealthy(t, func(p *harness.Proxy) {
		if n := clients.fill(p, clients.webSocket, each) + clients.fill(p, clients.longPoll, each); n < 2*each {
			t.Errorf("%d waiting clients were admitted, want %d", n, 2*each)
		}
		clients.browse(p, 200, 1)
	})
}

// TestHealthyUploadBesideIdleConnections checks that idle connections return the memory that they
// borrow.
func TestHealthyUploadBesideIdleConnections(t *testing.T) {
	clients := newCrowd(t)
	scenario{
		Description: "A guarded upload of 14 MiB arrives beside 1,600 idle connections", Memory: smallContainer,
		Config: harness.Config{Routes: "  - {name: upload, path: /upload, max_request_body: 16MiB}"},
		Upstream: func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			clients.ServeHTTP(w, r)
		},
	}.runHealthy(t, func(p *harness.Proxy) {
		clients.fill(p, clients.idleConnection, 1600)
		// a connection is closed only after it has been idle for a second
		time.Sleep(1200 * time.Millisecond)
		if res := p.Send(t, harness.Request{Target: "/upload", Key: harness.NewKey(), Body: strings.Repeat("x", 14<<20)}); res.Status != http.StatusOK {
			t.Errorf("got status %d, want 200", res.Status)
		}
	})
}
