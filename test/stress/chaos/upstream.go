package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

// An upstream is a service without deduplication: it executes every request that it receives.
// Before responding, it appends a line in this format to a log that survives restarts:
//
//	key attempt hop time delay digest stage
//
// The digest identifies the response, whose body is unique to the execution. The stage is the point
// at which the upstream simulates a failure, if any.
type upstream struct {
	seed     string
	log      *os.File
	items    *itemIndex
	executed atomic.Int64
}

// Stages at which the upstream simulates failures. At stageBefore and stageBusy, the request is not
// executed.
const (
	stageDone   = "done"
	stageBefore = "disconnected-before-executing"
	stageBusy   = "busy" // responds with 429 without processing the request
	stageAfter  = "disconnected-after-executing"
	stageHalf   = "disconnected-while-responding"
	stageHang   = "responded-too-late"
	// like a gateway's 503, this leaves the outcome unknown
	stage503    = "returned-503-after-executing"
	stageSlow   = "slow"
	stageStream = "streams" // a streamed response, not a failure
)

// draw derives a number from 0 to 999 from the seed and an attempt's number.
func draw(seed, attempt string) int {
	h := fnv.New32a()
	_, _ = io.WriteString(h, seed+"/"+attempt)
	return int(h.Sum32() % 1000)
}

// stageOf derives an attempt's stage from the seed.
func stageOf(seed, attempt string) string {
	switch n := draw(seed, attempt); {
	case n < 5:
		return stageBefore
	case n < 15:
		return stageBusy
	case n < 20:
		return stageAfter
	case n < 25:
		return stageHalf
	case n < 27:
		return stageHang
	case n < 32:
		return stage503
	case n < 47:
		return stageSlow
	case n < 77:
		return stageStream
	default:
		return stageDone
	}
}

// newUpstream returns the upstream's handler, which is a service if database is set.
func newUpstream(ctx context.Context, log, seed, database string) (http.Handler, error) {
	// unbuffered, so that every line survives SIGKILL
	file, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", func(http.ResponseWriter, *http.Request) {}) // the proxy's probe, which is not logged
	if database != "" {
		// each stalled transaction occupies a connection
		db, err := pgxpool.New(ctx, database+"&pool_max_conns=48")
		mux.Handle("POST /", &service{seed: seed, log: file, db: db})
		return mux, err
	}
	items, err := loadItems(log)
	mux.Handle("POST /", &upstream{seed: seed, log: file, items: items})
	mux.Handle("GET /items", items)
	return mux, err
}

// serveUpstream serves HTTP/1.1 and h2c until ctx is canceled and then shuts down gracefully.
func serveUpstream(ctx context.Context, addr, log, seed, database string) error {
	mux, err := newUpstream(ctx, log, seed, database)
	if err != nil {
		return err
	}
	server := &http.Server{Addr: addr, Handler: mux, ReadHeaderTimeout: time.Minute, Protocols: &http.Protocols{}}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	ended := make(chan error)
	go func() {
		<-ctx.Done()
		ended <- server.Shutdown(context.WithoutCancel(ctx))
	}()
	if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return <-ended
}

func (u *upstream) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if _, err := io.Copy(io.Discard, r.Body); err != nil {
		return // an incomplete request is not executed
	}

	attempt := r.Header.Get("X-Attempt")
	stage := stageOf(u.seed, attempt)
	// Only an eighth of the keys may be reconciled, so lose more of their responses for the proxy's
	// own retry to recover.
	if strings.HasSuffix(r.URL.Path, "/reconcile") && draw(u.seed, attempt) >= 900 {
		stage = stageAfter
	}

	// Every execution has a unique body, even if two processes execute the same attempt.
	id := fmt.Sprintf("%s.%d.%d", attempt, os.Getpid(), u.executed.Add(1))
	padding := []byte(strings.Repeat(id, len(id)*int(u.executed.Load()%40)))
	if u.executed.Load()%2 == 0 { // incompressible, so that small stores fill up
		rand.Read(padding)
	}
	body := id + "\n" + string(padding) + "\n"
	_, status, location := nextHop(r.URL)

	e := newExecution(r, stage)
	e.delay, e.digest = u.delay(r, stage), digest(status, id, []byte(body))
	e.appendTo(u.log)
	u.items.add(e)

	switch stage {
	case stageBefore, stageAfter:
		panic(http.ErrAbortHandler)
	case stageBusy:
		w.WriteHeader(http.StatusTooManyRequests)
		return
	case stage503:
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	time.Sleep(e.delay)
	if location != "" {
		w.Header().Set("Location", location)
	}
	respond(w, status, stage, id, body)
}

// nextHop returns the request's position in its redirect chain, along with the status code and
// Location header to respond with. Chains alternate between 307 and 308.
func nextHop(u *url.URL) (hop, status int, location string) {
	hop, _ = strconv.Atoi(u.Query().Get("hop"))
	redirects, _ := strconv.Atoi(u.Query().Get("redirects"))
	if hop == redirects {
		return hop, http.StatusCreated, ""
	}
	return hop, http.StatusTemporaryRedirect + (redirects-hop)%2, hopTarget(u.Path, hop+1, redirects)
}

// delay returns how long the upstream works on a request before it responds.
func (u *upstream) delay(r *http.Request, stage string) time.Duration {
	switch {
	case stage == stageHang:
		return responseTimeout + time.Second
	case stage == stageSlow:
		return time.Duration(u.executed.Load()%8) * lease / 4
	case stage == stageDone && r.Header.Get("X-Slow") == "true":
		return 2 * disconnectMargin
	default:
		return 0
	}
}

func respond(w http.ResponseWriter, status int, stage, id, body string) {
	w.Header().Set("X-Execution", id)
	if stage == stageStream {
		w.Header().Set("Content-Type", "text/event-stream")
	} else {
		w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	}
	w.WriteHeader(status)
	if stage == stageHalf || stage == stageStream {
		_, _ = io.WriteString(w, body[:len(body)/2])
		_ = http.NewResponseController(w).Flush()
		body = body[len(body)/2:]
		// pause mid-body, so that duplicates can join the stream in progress
		time.Sleep(time.Duration(len(body)%4) * 150 * time.Millisecond)
	}
	if stage == stageHalf {
		panic(http.ErrAbortHandler)
	}
	_, _ = io.WriteString(w, body)
}

// digest hashes a response's status, execution ID, and body.
func digest(status int, execution string, body []byte) uint64 {
	h := fnv.New64a()
	_, _ = h.Write(binary.BigEndian.AppendUint64(nil, uint64(status)))
	_, _ = io.WriteString(h, execution)
	_, _ = h.Write(body)
	return h.Sum64()
}
