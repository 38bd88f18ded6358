package upstream

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// BenchmarkRoundTrip compares the guarded and unguarded transports.
func BenchmarkRoundTrip(b *testing.B) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "application/json")
		io.WriteString(w, `{"id":"pay_1","status":"succeeded","amount":1000,"currency":"eur"}`)
	}))
	defer s.Close()
	cfg := DefaultConfig()
	cfg.URL = s.URL
	u, err := New(cfg, nil)
	if err != nil {
		b.Fatal(err)
	}
	defer u.Close()
	payload := `{"amount":1000,"currency":"eur","reference":"` + strings.Repeat("x", 200) + `"}`
	send := func(rt http.RoundTripper) error {
		req, _ := http.NewRequestWithContext(b.Context(), "POST", s.URL+"/api/payments", strings.NewReader(payload))
		req.Header["User-Agent"] = []string{"bench"}
		req.Header["Content-Type"] = []string{"application/json"}
		req.Header["Idempotency-Key"] = []string{"6f2c1d0a-7f0e-4e6e-9c7b-3f4a1f1f3c11"}
		req.Header["X-Forwarded-For"] = []string{"127.0.0.1"}
		res, err := rt.RoundTrip(req)
		if err != nil {
			return err
		}
		defer res.Body.Close()
		_, err = io.Copy(io.Discard, res.Body)
		return err
	}
	for name, rt := range map[string]http.RoundTripper{"guarded": u.Guarded, "unguarded": u.Unguarded} {
		b.Run(name+"/serial", func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if err := send(rt); err != nil {
					b.Fatal(err)
				}
			}
		})
		b.Run(name+"/parallel", func(b *testing.B) {
			b.ReportAllocs()
			b.SetParallelism(32)
			b.RunParallel(func(pb *testing.PB) {
				for pb.Next() {
					if err := send(rt); err != nil {
						b.Error(err)
						return
					}
				}
			})
		})
	}
}
