package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"idemproxy/test/support/testenv"
)

const operationHeader = "Idempotency-Operation"

// The service's tables. The primary key of operations is the only protection against duplicates.
// The checker reads only payments, which has no constraint and does not contain the operation ID.
const serviceSchema = `
CREATE UNLOGGED TABLE operations (id text PRIMARY KEY, caller text, digest bytea, status int, receipt text);
CREATE UNLOGGED TABLE payments (key int, status int, receipt text)`

// commitPayment commits an operation together with its charge or decline, or returns the result
// that is stored under its ID. It is one statement, and therefore one transaction. While it sleeps,
// other attempts with the same ID wait for its lock, and it commits even if the service has been
// killed.
const commitPayment = `
WITH operation AS (
	INSERT INTO operations VALUES ($1, $2, $3, $4, $5)
	ON CONFLICT (id) DO UPDATE SET caller = operations.caller
	RETURNING *
), payment AS (
	INSERT INTO payments SELECT $6::int, status, receipt FROM operation WHERE receipt = $5
)
SELECT caller = $2 AND digest = $3, status, receipt, pg_sleep($7)::text FROM operation`

// Stages that only the service has.
const (
	stageStallBefore = "stalled-before-the-transaction"
	stageStallInside = "stalled-inside-the-transaction"
)

// errorStatus returns the status of a stage that responds with an error and without the operation
// ID, as a gateway would. For any other stage it returns 0.
func errorStatus(stage string) (status int) {
	if stage == stageBusy {
		return http.StatusTooManyRequests
	}
	if rest, ok := strings.CutPrefix(stage, "returned-"); ok {
		status, _ = strconv.Atoi(rest[:3])
	}
	return status
}

// serviceStage is like stageOf, with additional failures and without streams.
func serviceStage(seed, attempt string) string {
	additional := [...]string{
		stageStallBefore, stageStallInside,
		"returned-404-before-executing", "returned-404-after-executing",
		"returned-500-before-executing", "returned-500-after-executing",
		"returned-502-before-executing", "returned-502-after-executing",
	}
	if i := (999 - draw(seed, attempt)) / 3; i < len(additional) { // 0.3% each
		return additional[i]
	}
	if stage := stageOf(seed, attempt); stage != stageStream {
		return stage
	}
	return stageDone
}

// ownRetryStage returns the stage of the proxy's own retry of an attempt. These retries are rare,
// so three in ten get a failure that the client must not see.
func ownRetryStage(seed, attempt string) string {
	failures := [...]string{stageBusy, stageAfter, "returned-404-before-executing"}
	attempt += "/retry"
	if i := draw(seed, attempt) % 10; i < len(failures) {
		return failures[i]
	}
	return serviceStage(seed, attempt)
}

// A service is the upstream of the resending routes: a payment API that deduplicates by operation
// ID. It logs requests as upstream does, but a line in the log does not imply an effect.
type service struct {
	seed string
	log  *os.File
	db   *pgxpool.Pool
	seen sync.Map // numbers of the attempts that this process has received
}

// A payment is a committed charge (201) or decline (402).
type payment struct {
	status  int
	receipt string // unique to the attempt that committed the payment
}

func (p payment) body() string { return "receipt " + p.receipt + "\n" }

// digest returns the digest of the response that reports p.
func (p payment) digest() uint64 { return digest(p.status, p.receipt, []byte(p.body())) }

func (s *service) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return // an incomplete request is not executed
	}
	_, status, location := nextHop(r.URL)
	e := s.admit(r)
	result := payment{status: status}
	if e.executed() && location == "" { // never redirect after a commit
		result = s.commit(r, body, e)
	}
	switch {
	case e.stage == stageBefore, e.stage == stageAfter:
		panic(http.ErrAbortHandler)
	case errorStatus(e.stage) != 0:
		w.WriteHeader(errorStatus(e.stage))
		return
	case location != "":
		w.Header().Set("Location", location)
	case result.receipt != "":
		w.Header().Set(operationHeader, r.Header.Get(operationHeader))
	}
	time.Sleep(time.Until(time.Unix(0, e.respondedAt())))
	respond(w, result.status, e.stage, result.receipt, result.body())
}

// admit chooses the stage of a request and logs the request.
func (s *service) admit(r *http.Request) execution {
	attempt := r.Header.Get("X-Attempt")
	if attempt == "" { // a warm-up request
		return execution{key: -1, stage: stageDone}
	}
	e := newExecution(r, serviceStage(s.seed, attempt))
	if _, isRepeated := s.seen.LoadOrStore(e.attempt, true); isRepeated {
		e.stage = ownRetryStage(s.seed, attempt)
	}
	switch e.stage {
	case stageHang, stageStallBefore, stageStallInside:
		e.delay = responseTimeout + rand.N(responseTimeout) // long enough for a resend to arrive
	case stageSlow:
		e.delay = rand.N(2 * lease)
	}
	e.appendTo(s.log)
	return e
}

// commit returns the payment for the request's operation ID, which it creates if the ID is new.
// Every attempt is declined with the same probability, so a second execution could charge a payment
// that the first declined. If the result is not a committed one, it has only a status.
func (s *service) commit(r *http.Request, body []byte, e execution) payment {
	id := r.Header.Get(operationHeader)
	if id == "" {
		return payment{status: http.StatusBadRequest}
	}

	p := payment{http.StatusCreated, fmt.Sprintf("%d.%x", e.attempt, rand.Uint64())}
	if rand.IntN(5) == 0 {
		p.status = http.StatusPaymentRequired
	}
	var stall time.Duration
	switch e.stage {
	case stageStallBefore:
		time.Sleep(e.delay)
	case stageStallInside:
		stall = e.delay
	}

	var same bool
	sum := sha256.Sum256(append([]byte(r.URL.RequestURI()+"\n"), body...))
	ctx := context.WithoutCancel(r.Context()) // commit even if the proxy has given up
	row := s.db.QueryRow(ctx, commitPayment, id, r.Header.Get("X-Account"), sum[:], p.status, p.receipt, e.key, stall.Seconds())
	if err := row.Scan(&same, &p.status, &p.receipt, nil); err != nil {
		log.Print(err)
		return payment{status: http.StatusInternalServerError}
	}
	if !same {
		return payment{status: http.StatusUnprocessableEntity}
	}
	return p
}

// startDatabase starts the service's own PostgreSQL server. No fault hits it, so it need not be
// durable.
func (r *run) startDatabase() error {
	var s server
	if err := r.register(&s.process, "database"); err != nil {
		return err
	}
	if err := postgres("fsync=off", "synchronous_commit=off", "autovacuum=off")(&s, nil); err != nil {
		return err
	}
	if err := s.start(); err != nil {
		return err
	}
	r.database = "postgres://postgres@" + s.addr + "/postgres?sslmode=disable"
	return testenv.WithConn(r.database, func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, serviceSchema)
		return err
	})
}

// readPayments returns the committed payments by key. It first drains the upstream, so that stalled
// requests have committed.
func (r *run) readPayments() (map[int][]payment, error) {
	all := map[int][]payment{}
	if r.database == "" {
		return all, nil
	}
	if err := r.upstream.drain(); err != nil {
		return nil, err
	}
	return all, testenv.WithConn(r.database, func(ctx context.Context, conn *pgx.Conn) error {
		var key int
		var p payment
		rows, _ := conn.Query(ctx, "SELECT key, status, receipt FROM payments") // ForEachRow reports the error
		_, err := pgx.ForEachRow(rows, []any{&key, &p.status, &p.receipt}, func() error {
			all[key] = append(all[key], p)
			return nil
		})
		return err
	})
}
