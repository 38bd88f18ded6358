// Client sends a payment to the URL in its argument, and retries it with the same key.
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"log"
	mathrand "math/rand/v2"
	"net/http"
	"os"
	"strconv"
	"time"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: client URL")
	}

	client := &http.Client{Timeout: time.Second}
	key := rand.Text() // save it with the payment
	res, err := post(context.Background(), client, os.Args[1], key, []byte(`{"amount": 1999}`))
	if err != nil {
		log.Fatal(err)
	}
	defer res.Body.Close()
	fmt.Println(res.StatusCode, "replay:", res.Header.Get("X-Idempotent-Replay"))
}

// post sends one operation, and retries it with the same key. The caller must close the response
// body.
func post(ctx context.Context, client *http.Client, url, key string, body []byte) (*http.Response, error) {
	deadline := time.Now().Add(2 * time.Minute)
	for attempt := 0; ; attempt++ {
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
		if err != nil {
			return nil, err
		}
		req.Header.Set("Content-Type", "application/json")
		req.Header.Set("Idempotency-Key", key)
		res, err := client.Do(req)
		if time.Now().After(deadline) || err == nil && !shouldRetry(res) {
			return res, err
		}
		pause := 200 * time.Millisecond << min(attempt, 5)
		if err == nil {
			if s, err := strconv.Atoi(res.Header.Get("Retry-After")); err == nil {
				pause = max(pause, time.Duration(s)*time.Second)
			}
			res.Body.Close()
		}
		time.Sleep(pause + mathrand.N(pause/4))
	}
}

func shouldRetry(res *http.Response) bool {
	switch res.Header.Get("X-Should-Retry") {
	case "true":
		return true
	case "false":
		return false
	}
	replayed := res.Header.Get("X-Idempotent-Replay") == "true"
	return res.StatusCode == http.StatusTooManyRequests || res.StatusCode >= 500 && !replayed
}
