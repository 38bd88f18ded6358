package main

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// streamFeatures returns the features for Server-Sent Events and gRPC.
func streamFeatures() []feature {
	return []feature{
		{"sse", "SSE with `event_ids`", 300, "events", "an unguarded stream", recordEvents},
		// A stream of up to 1 MiB is one record with one checksum, so the proxy must read and
		// decompress all of it. Longer streams have no index of their events.
		{"resume", "Resuming the last ten events", 300, "events", "a replay of ten events", resumeEvents},
		{"grpc", "gRPC call", 10, "kB", "an unguarded call", unaryCall},
	}
}

// events returns an upstream that streams n events, or ten for the query "short".
func events(n int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		count := n
		if r.URL.RawQuery == "short" {
			count = 10
		}
		w.Header().Set("Content-Type", "text/event-stream")
		w.WriteHeader(http.StatusCreated)
		for i := range count {
			fmt.Fprintf(w, "event: delta\ndata: {\"index\":%d,\"delta\":{\"text\":%q}}\n\n", i, rand.Text()[:6])
			_ = http.NewResponseController(w).Flush()
		}
	}
}

func recordEvents(l *lab, n int) (result, error) {
	in, _, err := l.serveOnRedis(events(n), twoRoutes("event_ids: true"))
	if err != nil {
		return result{}, err
	}
	return l.compare(5, func() error { return in.post("/feature", "") }, func() error { return in.post("/unguarded", "") })
}

func resumeEvents(l *lab, n int) (result, error) {
	in, _, err := l.serveOnRedis(events(max(n, 11)), twoRoutes("event_ids: true"))
	if err != nil {
		return result{}, err
	}
	key, stream, err := in.record("/feature")
	shortKey, short, shortErr := in.record("/feature?short")
	if err := errors.Join(err, shortErr); err != nil {
		return result{}, err
	}

	all := strings.SplitAfter(stream, "\n\n") // the last element is empty
	_, id, _ := strings.Cut(all[len(all)-12], "\nid: ")
	rest := strings.Join(all[len(all)-11:], "")
	return l.compare(50,
		func() error { return in.replay("/feature", key, rest, "Last-Event-ID", strings.TrimSpace(id)) },
		func() error { return in.replay("/feature?short", shortKey, short) })
}

// echoServer starts a gRPC server on which every method returns its argument, and returns its URL.
func (l *lab) echoServer() (string, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		var message wrapperspb.BytesValue
		if err := stream.RecvMsg(&message); err != nil {
			return err
		}
		return stream.SendMsg(&message)
	}))
	go func() { _ = server.Serve(listener) }()
	l.cleanups = append(l.cleanups, server.Stop)
	return "h2c://" + listener.Addr().String(), nil
}

func unaryCall(l *lab, kB int) (result, error) {
	upstream, err := l.echoServer()
	if err != nil {
		return result{}, err
	}
	in, err := l.serve(upstream, "type: memory", "[{name: pay, path: /shop.Till/Pay}]")
	if err != nil {
		return result{}, err
	}
	conn, err := grpc.NewClient(strings.TrimPrefix(in.url, "http://"), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return result{}, err
	}
	defer conn.Close()

	message := wrapperspb.Bytes([]byte(jsonFormat.orders(kB)()))
	call := func(method string) error {
		var echo wrapperspb.BytesValue
		ctx := metadata.AppendToOutgoingContext(l.ctx, "idempotency-key", rand.Text())
		if err := conn.Invoke(ctx, method, message, &echo); err != nil {
			return err
		}
		if len(echo.GetValue()) != len(message.GetValue()) {
			return io.ErrUnexpectedEOF
		}
		return nil
	}
	return l.compare(20, func() error { return call("/shop.Till/Pay") }, func() error { return call("/shop.Till/Quote") })
}
