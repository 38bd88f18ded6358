// Package sampleapi implements the upstream for the demo: a payments API and a
// simulated LLM API. Neither deduplicates requests, and both count the requests
// that they execute.
package sampleapi

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"
)

// NewServer returns a server for both sample APIs. It writes a line to out for
// every charge.
func NewServer(out io.Writer) *http.Server {
	mux := http.NewServeMux()
	(&paymentsAPI{out: out}).register(mux)
	(&llmAPI{requests: map[string]int{}}).register(mux)
	return &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
}

// paymentsAPI creates a charge for every POST request.
//
//	POST /payments            creates a charge and returns it with status 201
//	POST /payments?slow=3s    creates a charge after a delay
//	GET  /payments            returns the number of charges
//	GET  /payments/log        lists recent charges with their Idempotency-Key, one per line
type paymentsAPI struct {
	out io.Writer

	mu      sync.Mutex
	charges int
	log     []string
}

func (a *paymentsAPI) register(mux *http.ServeMux) {
	mux.HandleFunc("POST /payments", a.charge)
	mux.HandleFunc("GET /payments", a.count)
	mux.HandleFunc("GET /payments/log", a.list)
}

func (a *paymentsAPI) charge(w http.ResponseWriter, r *http.Request) {
	var payment struct {
		ID        string    `json:"id"`
		ChargeNo  int       `json:"charge_no"`
		Amount    int64     `json:"amount"`
		ChargedAt time.Time `json:"charged_at"`
	}
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<20)).Decode(&payment); err != nil {
		writeJSON(w, http.StatusBadRequest, map[string]string{"error": `the body must be JSON, such as {"amount": 1999}`})
		return
	}
	if slow, err := time.ParseDuration(r.URL.Query().Get("slow")); err == nil {
		time.Sleep(min(slow, 30*time.Second))
	}
	payment.ID = "pay_" + strings.ToLower(rand.Text()[:10])
	payment.ChargedAt = time.Now().UTC()
	a.mu.Lock()
	a.charges++
	payment.ChargeNo = a.charges
	fmt.Fprintf(a.out, "  payments API: charge no. %d, %s, amount %d\n", payment.ChargeNo, payment.ID, payment.Amount)
	if key := r.Header.Get("Idempotency-Key"); key != "" {
		line, _ := json.Marshal(payment) // cannot fail for this type
		a.log = append(a.log[max(0, len(a.log)-999):], key+" "+string(line))
	}
	a.mu.Unlock()
	writeJSON(w, http.StatusCreated, payment)
}

func (a *paymentsAPI) list(w http.ResponseWriter, _ *http.Request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, line := range a.log {
		fmt.Fprintln(w, line)
	}
}

func (a *paymentsAPI) count(w http.ResponseWriter, _ *http.Request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	writeJSON(w, http.StatusOK, map[string]int{"charges": a.charges})
}

func writeJSON(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // fails only if the client disconnected
}
