package main

import (
	"bytes"
	"io"
	"log"
	"net"
	"time"
)

// relayDelay is the simulated round-trip time to a remote store.
const relayDelay = 5 * time.Millisecond

// relay forwards connections to target and delays everything that target sends by relayDelay. Like
// a long cable, it adds latency without limiting throughput.
func relay(addr, target string) error {
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	for {
		client, err := listener.Accept()
		if err != nil {
			return err
		}
		go func() {
			if err := relayConn(client, target); err != nil {
				log.Print(err)
			}
		}()
	}
}

func relayConn(client net.Conn, target string) error {
	defer client.Close()
	server, err := net.Dial("tcp", target)
	if err != nil {
		return err
	}
	go func() {
		// Hiding the connections' types avoids splice, which needs more system calls for small
		// messages.
		_, _ = io.Copy(struct{ io.Writer }{server}, struct{ io.Reader }{client})
		_ = server.Close()
	}()
	return copyDelayed(client, server, relayDelay)
}

// copyDelayed copies src to dst until src ends. It writes each chunk delay after reading it, and
// keeps reading in the meantime.
func copyDelayed(dst io.Writer, src io.Reader, delay time.Duration) error {
	type chunk struct {
		data []byte
		due  time.Time
	}
	timer, err := newPreciseTimer()
	if err != nil {
		return err
	}
	defer timer.Close()

	chunks := make(chan chunk, 1024)
	go func() {
		defer close(chunks)
		for buffer := make([]byte, 64<<10); ; {
			n, err := src.Read(buffer)
			if n > 0 {
				chunks <- chunk{bytes.Clone(buffer[:n]), time.Now().Add(delay)}
			}
			if err != nil {
				return
			}
		}
	}()

	for c := range chunks {
		if err == nil { // after an error, drain the channel so that the reader can finish
			err = timer.sleepUntil(c.due)
		}
		if err == nil {
			_, err = dst.Write(c.data)
		}
	}
	return err
}
