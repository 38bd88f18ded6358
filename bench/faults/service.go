package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"idemproxy/test/support/testenv"
)

const paymentsPath = "/v1/payments"

// The service's capacity is ample for the client's rate, but not for the backlog of an outage all
// at once.
const (
	workers     = 8
	queueLength = 24
	workTime    = 75 * time.Millisecond // of an average payment
)

// In the rows with spikes, a payment occupies its worker for longer, so that a spike doesn't
// overload the machine.
const (
	spikeWorkTime = 4 * workTime
	spikeInterval = spikeWorkTime / workers / 4 // four times the capacity
)

// A mishap happens to a payment after its commit, but only the first time that it runs.
type mishap string

const (
	none        mishap = ""
	slow        mishap = "slow"
	serverError mishap = "error"
)

// A service commits each payment to a PostgreSQL table.
type service struct {
	db           *pgxpool.Pool
	table        string
	deduplicates bool     // by operation ID, as resend requires
	repeated     sync.Map // the numbers of the payments that have had their mishap
}

// serve runs the service until ctx is done, and then finishes the requests in flight. For the
// duration of warmUp, the service listens but does not work yet. For occupancy, see limitCapacity.
func serve(ctx context.Context, addr, databaseURL, table string, deduplicates bool, warmUp, occupancy time.Duration) error {
	db, err := pgxpool.New(context.WithoutCancel(ctx), databaseURL)
	if err != nil {
		return err
	}
	defer db.Close()
	if _, err := db.Exec(ctx, "CREATE TABLE IF NOT EXISTS "+table+" (number int NOT NULL, operation_id text UNIQUE)"); err != nil {
		return err
	}
	s := &service{db: db, table: table, deduplicates: deduplicates}
	mux := http.NewServeMux()
	mux.Handle("POST "+paymentsPath, limitCapacity(occupancy, s.pay))
	mux.HandleFunc("GET /health", s.health)
	server := &http.Server{Addr: addr, Handler: unavailableUntil(time.Now().Add(warmUp), mux)}
	reloadOnSIGHUP(server)
	failed := make(chan error, 1)
	go func() { failed <- server.ListenAndServe() }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		return server.Shutdown(context.WithoutCancel(ctx))
	}
}

// limitCapacity makes each request wait for a worker, and responds with 503 if the queue is full. A
// request occupies its worker for a fixed time, so that a database that stalls on a busy machine
// does not reduce the capacity.
func limitCapacity(occupancy time.Duration, next http.HandlerFunc) http.HandlerFunc {
	admitted, running := make(chan struct{}, workers+queueLength), make(chan struct{}, workers)
	return func(w http.ResponseWriter, r *http.Request) {
		select {
		case admitted <- struct{}{}:
			running <- struct{}{}
			time.AfterFunc(occupancy, func() { <-running; <-admitted })
			next(w, r)
		default:
			http.Error(w, "the queue is full", http.StatusServiceUnavailable)
		}
	}
}

// unavailableUntil responds with 503 to every request that arrives before ready.
func unavailableUntil(ready time.Time, next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if time.Now().Before(ready) {
			http.Error(w, "the service is starting", http.StatusServiceUnavailable)
			return
		}
		next.ServeHTTP(w, r)
	}
}

func (s *service) health(w http.ResponseWriter, r *http.Request) {
	if err := s.db.Ping(r.Context()); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	}
}

// pay takes 50 to 100 ms and commits halfway, even if the client has disconnected. A payment takes
// the same time in every cell.
func (s *service) pay(w http.ResponseWriter, r *http.Request) {
	number, err := strconv.Atoi(r.PostFormValue("number"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	var operationID string
	if s.deduplicates {
		operationID = r.Header.Get("Idempotency-Operation")
	}

	half := time.Duration(25+rand.New(rand.NewPCG(uint64(number), 0)).IntN(26)) * time.Millisecond
	time.Sleep(half)
	insert := "INSERT INTO " + s.table + " VALUES ($1, NULLIF($2, '')) ON CONFLICT DO NOTHING"
	if _, err := s.db.Exec(context.WithoutCancel(r.Context()), insert, number, operationID); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	time.Sleep(half)

	if m := mishap(r.PostFormValue("mishap")); m != none {
		_, again := s.repeated.LoadOrStore(number, true)
		switch {
		case again:
		case m == slow:
			time.Sleep(slowRequest)
		default:
			http.Error(w, "the receipt could not be sent", http.StatusInternalServerError)
			return
		}
	}

	if s.deduplicates {
		w.Header().Set("Idempotency-Operation", operationID)
	}
	w.WriteHeader(http.StatusCreated)
	// The random receipt makes each response unique, so two equal responses prove a replay.
	fmt.Fprintf(w, `{"number":%d,"receipt":"%x"}`, number, rand.Uint64())
}

// readCommits returns how often the service has committed each payment, by number.
func readCommits(databaseURL, table string) (map[int]int, error) {
	commits := map[int]int{}
	err := testenv.WithConn(databaseURL, func(ctx context.Context, conn *pgx.Conn) error {
		rows, err := conn.Query(ctx, "SELECT number FROM "+table)
		if err != nil {
			return err
		}
		var number int
		_, err = pgx.ForEachRow(rows, []any{&number}, func() error {
			commits[number]++
			return nil
		})
		return err
	})
	return commits, err
}
