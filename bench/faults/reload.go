package main

import (
	"context"
	"net"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// workerExitTime is how long an old worker keeps its connections open after a reload.
const workerExitTime = 200 * time.Millisecond

// A worker stands for the process that has accepted a connection.
type worker struct {
	alive context.Context
	exit  context.CancelFunc
}

func newWorker() *worker {
	alive, exit := context.WithCancel(context.Background())
	return &worker{alive, exit}
}

// A workerConn is a connection and its worker.
type workerConn struct {
	*worker
	// keeps the worker's exit from closing the connection; nil until it has been idle
	keepOpen func() bool
}

type workerConnKey struct{}

// reloadOnSIGHUP makes server replace its worker as threaded gunicorn does. The port stays open.
// The old worker finishes its requests, but reads no further ones from its keep-alive connections,
// and closes those when it exits.
func reloadOnSIGHUP(server *http.Server) {
	var current atomic.Pointer[worker]
	current.Store(newWorker())
	reloads := make(chan os.Signal, 1)
	signal.Notify(reloads, syscall.SIGHUP)
	go func() {
		for range reloads {
			time.AfterFunc(workerExitTime, current.Swap(newWorker()).exit)
		}
	}()

	var conns sync.Map // net.Conn to *workerConn
	server.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		c := &workerConn{worker: current.Load()}
		conns.Store(conn, c)
		return context.WithValue(ctx, workerConnKey{}, c)
	}
	server.ConnState = func(conn net.Conn, state http.ConnState) {
		if found, _ := conns.Load(conn); state == http.StateIdle {
			c := found.(*workerConn)
			c.keepOpen = context.AfterFunc(c.alive, func() { conn.Close() })
		}
	}

	next := server.Handler
	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c := r.Context().Value(workerConnKey{}).(*workerConn); c.keepOpen != nil {
			if c.worker != current.Load() || !c.keepOpen() {
				<-c.alive.Done()
				panic(http.ErrAbortHandler)
			}
		}
		next.ServeHTTP(w, r)
	})
}
