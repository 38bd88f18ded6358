package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"sync"
	"time"
)

// A payment is the body of a request, and a line of the service's journal.
type payment struct {
	Number      int    `json:"number"`
	OperationID string `json:"operation_id,omitempty"` // set by a service that deduplicates
}

// A service commits each payment to a journal that outlives the process.
type service struct {
	deduplicates bool

	mu        sync.Mutex
	journal   *os.File
	committed map[string]bool // by operation ID
}

// serve runs the service until ctx is done, and then finishes the requests in flight.
func serve(ctx context.Context, addr, journal string, deduplicates bool) error {
	file, err := os.OpenFile(journal, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer file.Close()
	payments, err := readJournal(journal)
	if err != nil {
		return err
	}
	s := &service{deduplicates: deduplicates, journal: file, committed: map[string]bool{}}
	for _, p := range payments {
		s.committed[p.OperationID] = true
	}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /payments", s.pay)
	server := &http.Server{Addr: addr, Handler: mux}
	failed := make(chan error, 1)
	go func() { failed <- server.ListenAndServe() }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		return server.Shutdown(context.WithoutCancel(ctx))
	}
}

// pay takes 50 to 100 ms and commits halfway. A payment takes the same time in every cell.
func (s *service) pay(w http.ResponseWriter, r *http.Request) {
	var p payment
	if err := json.NewDecoder(r.Body).Decode(&p); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if s.deduplicates {
		p.OperationID = r.Header.Get("Idempotency-Operation")
	}
	half := time.Duration(25+rand.New(rand.NewPCG(uint64(p.Number), 0)).IntN(26)) * time.Millisecond
	time.Sleep(half)
	if err := s.commit(p); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	time.Sleep(half)
	if s.deduplicates {
		w.Header().Set("Idempotency-Operation", p.OperationID)
	}
	w.WriteHeader(http.StatusCreated)
	fmt.Fprintf(w, `{"number":%d}`, p.Number)
}

// commit stores the payment and its operation ID in one write, unless that ID is already stored.
func (s *service) commit(p payment) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p.OperationID != "" && s.committed[p.OperationID] {
		return nil
	}
	if err := json.NewEncoder(s.journal).Encode(p); err != nil {
		return err
	}
	s.committed[p.OperationID] = true
	return s.journal.Sync()
}

func readJournal(path string) ([]payment, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	var payments []payment
	for decoder := json.NewDecoder(file); decoder.More(); {
		var p payment
		if err := decoder.Decode(&p); err != nil {
			return nil, fmt.Errorf("read %s: %w", path, err)
		}
		payments = append(payments, p)
	}
	return payments, nil
}
