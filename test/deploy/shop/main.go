// Command shop is the application in the Docker and Kubernetes tests. Like many legacy
// applications, it boots slowly, has no idempotency support, and exits immediately on SIGTERM.
//
//	POST /payments?id=ID&slow=1s   charges ID at the payment provider, waits, and returns 201
//	POST /payments?echo            returns the request as the application received it
//	GET  /                         returns 200 on any path
//
// Every response has a Shop-Proxied header that tells whether the request passed through a proxy,
// and a Shop-Address header with the address on which it arrived.
// The application is configured through the environment:
//
//	LISTEN         listen addresses, separated by spaces (default :8080)
//	BOOT_DELAY     time before it starts listening, such as 5s
//	CHARGE_DELAY   time before it calls the payment provider
//	GRACEFUL       if set, close keep-alive connections and finish running requests before exiting
//	PROVIDER_URL   URL of the payment provider (see package traffic), or of another shop
package main

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

var stopping atomic.Bool

func main() {
	terminated := make(chan os.Signal, 1)
	signal.Notify(terminated, syscall.SIGTERM) // PID 1 would otherwise ignore the signal
	go func() {
		<-terminated
		if os.Getenv("GRACEFUL") != "" {
			stopping.Store(true)
			time.Sleep(3 * time.Second) // longer than any request in the tests that set GRACEFUL
		}
		os.Exit(0)
	}()

	sleepFor("BOOT_DELAY")
	for addr := range strings.FieldsSeq(cmp.Or(os.Getenv("LISTEN"), ":8080")) {
		server := &http.Server{Addr: addr, Handler: http.HandlerFunc(serve), ReadHeaderTimeout: time.Minute}
		go func() { log.Fatal(server.ListenAndServe()) }()
	}
	select {}
}

// sleepFor sleeps for the duration in an environment variable, if it is set.
func sleepFor(variable string) {
	delay, err := time.ParseDuration(cmp.Or(os.Getenv(variable), "0s"))
	if err != nil {
		log.Fatalf("%s: %v", variable, err)
	}
	time.Sleep(delay)
}

func serve(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Shop-Proxied", strconv.FormatBool(r.Header.Get("X-Forwarded-For") != ""))
	w.Header().Set("Shop-Address", fmt.Sprint(r.Context().Value(http.LocalAddrContextKey)))
	if stopping.Load() {
		w.Header().Set("Connection", "close")
	}

	if r.Method != http.MethodPost {
		fmt.Fprintln(w, "ok")
		return
	}
	if r.URL.Query().Has("echo") {
		request, _ := httputil.DumpRequest(r, true)
		w.Write(request)
		return
	}

	sleepFor("CHARGE_DELAY")
	if err := charge(r.FormValue("id")); err != nil {
		log.Print(err)
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	if slow, err := time.ParseDuration(r.URL.Query().Get("slow")); err == nil {
		time.Sleep(slow)
	}
	w.WriteHeader(http.StatusCreated)
	fmt.Fprintln(w, rand.Text()) // differs between executions
}

// provider never reuses a connection, so net/http never resends a charge.
var provider = &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}

func charge(id string) error {
	res, err := provider.PostForm(os.Getenv("PROVIDER_URL"), url.Values{"id": {id}})
	if err != nil {
		return fmt.Errorf("call the payment provider: %w", err)
	}
	return res.Body.Close()
}
