// Package sampleapi implements the upstream for the demo: a payments API and a
// simulated LLM API. Both count the requests that they execute. Only one path
// deduplicates, so that the others reveal every duplicate that reaches them.
package sampleapi

import (
	"crypto/rand"
	"crypto/sha256"
	"embed"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

//go:embed pages
var pages embed.FS

// NewServer returns a server for both sample APIs and their pages. It writes a
// line to out for every charge.
func NewServer(out io.Writer) *http.Server {
	mux := http.NewServeMux()
	(&paymentsAPI{out: out}).register(mux)
	(&llmAPI{requests: map[string]int{}}).register(mux)
	files := map[string]string{"/{$}": "payments.html", "/stream": "stream.html", "/demo.css": "demo.css"}
	for path, file := range files {
		mux.HandleFunc("GET "+path, func(w http.ResponseWriter, r *http.Request) { http.ServeFileFS(w, r, pages, "pages/"+file) })
	}
	return &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
}

// maxRecent is the number of charges that can be looked up and deduplicated.
const maxRecent = 1000

// exactlyOncePattern is the endpoint that deduplicates, as docs/guides/exactly-once.md describes.
const exactlyOncePattern = "POST /exactly-once/payments"

// paymentsAPI creates a charge for every POST request.
//
//	POST /payments                creates a charge and returns it with status 201
//	POST /payments?slow=3s        creates a charge after a delay
//	POST /payments?drop=first     closes the connection after a reference's first charge
//	POST /unguarded/payments      is the same, on a path that no rule of the demo matches
//	POST /exactly-once/payments   is the same, but charges once for each Idempotency-Operation
//	GET  /payments                returns the number of charges
//	GET  /payments?reference=R    returns the recent charges with that reference
type paymentsAPI struct {
	out io.Writer

	mu      sync.Mutex
	charges int
	recent  []payment
}

type payment struct {
	ID        string    `json:"id"`
	ChargeNo  int       `json:"charge_no"`
	Amount    int64     `json:"amount"`
	Reference string    `json:"reference,omitempty"`
	ChargedAt time.Time `json:"charged_at"`

	// the request's Idempotency-Operation; empty unless the endpoint deduplicates
	operation string
	digest    [sha256.Size]byte // of the caller and the request; set together with operation
}

func (a *paymentsAPI) register(mux *http.ServeMux) {
	mux.HandleFunc("POST /payments", a.charge)
	mux.HandleFunc("POST /unguarded/payments", a.charge)
	mux.HandleFunc(exactlyOncePattern, a.charge)
	mux.HandleFunc("GET /payments", a.query)
	// A real service would also check its database here.
	mux.HandleFunc("GET /health", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok\n") })
}

func (a *paymentsAPI) charge(w http.ResponseWriter, r *http.Request) {
	var p payment
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<20)).Decode(&p); err != nil {
		writeJSON(w, http.StatusBadRequest, map[string]string{"error": `the body must be JSON, such as {"amount": 1999}`})
		return
	}
	if slow, err := time.ParseDuration(r.URL.Query().Get("slow")); err == nil {
		time.Sleep(min(slow, 30*time.Second))
	}

	if r.Pattern == exactlyOncePattern {
		p.operation = r.Header.Get("Idempotency-Operation")
		p.digest = sha256.Sum256(fmt.Appendf(nil, "%q %q %d %q",
			r.Header.Get("X-Account"), r.RequestURI, p.Amount, p.Reference))
	}
	charged, isFirst := a.commit(p)
	if charged.digest != p.digest {
		writeJSON(w, http.StatusUnprocessableEntity, map[string]string{"error": "the operation ID belongs to another request"})
		return
	}

	if isFirst && r.URL.Query().Get("drop") == "first" {
		panic(http.ErrAbortHandler) // closes the connection without a response
	}
	if p.operation != "" {
		w.Header().Set("Idempotency-Operation", p.operation)
	}
	writeJSON(w, http.StatusCreated, charged)
}

// commit charges p, or returns the earlier charge with p's operation ID. It also reports whether it
// made the first charge with p's reference.
func (a *paymentsAPI) commit(p payment) (charged payment, isFirst bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if i := slices.IndexFunc(a.recent, func(old payment) bool {
		return p.operation != "" && old.operation == p.operation
	}); i >= 0 {
		return a.recent[i], false
	}
	p.ID = "pay_" + strings.ToLower(rand.Text()[:10])
	p.ChargedAt = time.Now().UTC()
	a.charges++
	p.ChargeNo = a.charges
	fmt.Fprintf(a.out, "  payments API: charge no. %d, %s, amount %d\n", p.ChargeNo, p.ID, p.Amount)
	isFirst = len(a.find(p.Reference)) == 0
	a.recent = append(a.recent[max(0, len(a.recent)+1-maxRecent):], p)
	return p, isFirst
}

// find returns the recent charges with the given reference. The caller must hold a.mu.
func (a *paymentsAPI) find(reference string) []payment {
	found := []payment{} // encoded as [], not null
	for _, p := range a.recent {
		if reference != "" && p.Reference == reference {
			found = append(found, p)
		}
	}
	return found
}

func (a *paymentsAPI) query(w http.ResponseWriter, r *http.Request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if query := r.URL.Query(); query.Has("reference") {
		writeJSON(w, http.StatusOK, map[string][]payment{"data": a.find(query.Get("reference"))})
		return
	}
	writeJSON(w, http.StatusOK, map[string]int{"charges": a.charges})
}

func writeJSON(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // fails only if the client disconnected
}
