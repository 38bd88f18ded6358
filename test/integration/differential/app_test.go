//go:build linux

package differential

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// goApp implements the test API on net/http. The applications in testdata have the same endpoints:
//
//	/payments     the framework's 307 or 308 redirect to /payments/
//	/payments/... executes, and echoes the URL, the body's digest, and the headers named by ?echo
//	/respond      executes, and responds according to ?status, ?header, ?size, and ?stream;
//	              ?origin sets Location to the request's own target at that origin
//	/require      acts like /payments/ if the request has the header ?field; otherwise it sends
//	              the described response without executing
//	/orders       executes if the framework can parse the JSON body
//	/upload       executes if the framework can parse the multipart body
//	/crash        executes, and raises an unhandled exception
//	/static/...   the framework's file server
//
// Executing a request appends a line to the file named by its X-Run header.
type goApp struct{ executionDir string }

func (a goApp) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/payments/", a.pay)
	mux.HandleFunc("/respond", func(w http.ResponseWriter, r *http.Request) {
		a.execute(r)
		scripted(w, r)
	})
	mux.HandleFunc("/require", a.require)
	mux.HandleFunc("POST /orders", a.createOrder)
	mux.HandleFunc("POST /upload", a.upload)
	mux.HandleFunc("POST /crash", func(w http.ResponseWriter, r *http.Request) {
		a.execute(r)
		http.Error(w, "crash", 500) // as recovery middleware would
	})
	mux.HandleFunc("GET /socket", a.socket)
	mux.Handle("/static/", http.StripPrefix("/static", http.FileServer(http.Dir("testdata"))))
	return mux
}

func (a goApp) execute(r *http.Request) {
	log, err := os.OpenFile(filepath.Join(a.executionDir, r.Header.Get("X-Run")), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		panic(err)
	}
	defer log.Close()
	fmt.Fprintln(log, r.Method, r.URL.Path)
}

func (a goApp) pay(w http.ResponseWriter, r *http.Request) {
	sum := digest(r.Body)
	a.execute(r)
	w.WriteHeader(201)
	fmt.Fprintln(w, r.Host, r.URL.RequestURI(), sum)
	for _, name := range r.URL.Query()["echo"] {
		fmt.Fprintf(w, "%q\n", r.Header.Values(name))
	}
}

func (a goApp) require(w http.ResponseWriter, r *http.Request) {
	r.Header.Set("Host", r.Host)
	if name, value, _ := strings.Cut(r.URL.Query().Get("field"), ":"); strings.Contains(r.Header.Get(name), value) {
		a.pay(w, r)
	} else {
		scripted(w, r)
	}
}

func (a goApp) createOrder(w http.ResponseWriter, r *http.Request) {
	var order struct{ Amount int }
	if err := json.NewDecoder(r.Body).Decode(&order); err != nil {
		http.Error(w, err.Error(), 400)
		return
	}
	a.execute(r)
	w.WriteHeader(201)
	json.NewEncoder(w).Encode(order)
}

func (a goApp) upload(w http.ResponseWriter, r *http.Request) {
	file, header, err := r.FormFile("file")
	if err != nil {
		http.Error(w, err.Error(), 400)
		return
	}
	defer file.Close()
	a.execute(r)
	w.WriteHeader(201)
	fmt.Fprintln(w, header.Filename, digest(file))
}

// socket upgrades the connection and half-closes it. It executes once the client has sent a line.
// Only the Go server has this endpoint.
func (a goApp) socket(w http.ResponseWriter, r *http.Request) {
	conn, rw, err := http.NewResponseController(w).Hijack()
	if err != nil {
		panic(err)
	}
	defer conn.Close()
	io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: test\r\n\r\nready")
	conn.(*net.TCPConn).CloseWrite()
	if _, err := rw.ReadString('\n'); err == nil {
		a.execute(r)
	}
}

// scripted sends the response that the query describes.
func scripted(w http.ResponseWriter, r *http.Request) {
	io.Copy(io.Discard, r.Body)
	query := r.URL.Query()
	status, _ := strconv.Atoi(query.Get("status"))
	size, _ := strconv.Atoi(query.Get("size"))
	for _, field := range query["header"] {
		name, value, _ := strings.Cut(field, ":")
		w.Header().Add(name, value)
	}
	if query.Has("origin") {
		w.Header().Set("Location", query.Get("origin")+r.RequestURI)
	}
	w.WriteHeader(status)
	body := strings.Repeat("x", size)
	io.WriteString(w, body[:size/2])
	if query.Has("stream") {
		http.NewResponseController(w).Flush()
	}
	if query.Get("stream") == "abort" {
		panic(http.ErrAbortHandler)
	}
	io.WriteString(w, body[size/2:])
}

func digest(r io.Reader) string {
	h := sha256.New()
	if _, err := io.Copy(h, r); err != nil {
		panic(http.ErrAbortHandler)
	}
	return fmt.Sprintf("%x", h.Sum(nil))
}
