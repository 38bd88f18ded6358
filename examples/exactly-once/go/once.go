package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"net/http"
)

const operationHeader = "Idempotency-Operation"

// Once runs next at most once for each operation ID, and otherwise repeats its committed response.
// Install it directly after authentication, and before validation. caller names the authenticated
// client. Once reads the whole body, so wrap it in http.MaxBytesHandler if requests can bypass the
// proxy.
//
// next must use Tx for all its queries, and must neither commit nor roll back. A 4xx response
// undoes its writes and is still committed as the result. After a 5xx response or a panic, nothing
// is committed.
func Once(db *sql.DB, caller func(*http.Request) string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		res, err := runOnce(db, caller(r), next, r)
		switch {
		case errors.Is(err, errOtherRequest):
			http.Error(w, err.Error(), http.StatusUnprocessableEntity)
		case err != nil: // even a commit that reports an error may have succeeded
			log.Printf("once: %v", err)
			w.WriteHeader(http.StatusInternalServerError)
		default:
			maps.Copy(w.Header(), res.header)
			w.WriteHeader(res.status)
			w.Write(res.body)
		}
	})
}

type txKey struct{}

// Tx returns the transaction of a request that Once is handling.
func Tx(r *http.Request) *sql.Tx { return r.Context().Value(txKey{}).(*sql.Tx) }

var errOtherRequest = errors.New("the operation ID belongs to another request")

func runOnce(db *sql.DB, caller string, next http.Handler, r *http.Request) (*result, error) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}
	id := cmp.Or(r.Header.Get(operationHeader), rand.Text())
	digest := fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q %s %s\n%s", caller, r.Method, r.RequestURI, body)))

	ctx := r.Context()
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer func() { _ = tx.Rollback() }() // does nothing after a commit
	res, err := lock(ctx, tx, id, digest)
	if err != nil {
		return nil, err
	}
	if res.status == 0 {
		r = r.WithContext(context.WithValue(ctx, txKey{}, tx))
		r.Body = io.NopCloser(bytes.NewReader(body))
		if err := execute(ctx, tx, id, res, func() { next.ServeHTTP(res, r) }); err != nil || res.status >= 500 {
			return res, err
		}
	}
	res.header.Set(operationHeader, id)
	return res, tx.Commit()
}

// lock waits for any other attempt of the operation, and returns its result, whose status is 0 if
// there is none.
func lock(ctx context.Context, tx *sql.Tx, id, digest string) (*result, error) {
	if _, err := tx.ExecContext(ctx, "INSERT INTO operations (id, digest) VALUES ($1, $2) ON CONFLICT DO NOTHING", id, digest); err != nil {
		return nil, err
	}
	var res result
	var storedDigest, header string
	row := tx.QueryRowContext(ctx, "SELECT digest, coalesce(status, 0), coalesce(headers, '{}'), body FROM operations WHERE id = $1 FOR UPDATE", id)
	if err := row.Scan(&storedDigest, &res.status, &header, &res.body); err != nil {
		return nil, err
	}
	if storedDigest != digest {
		return nil, errOtherRequest
	}
	return &res, json.Unmarshal([]byte(header), &res.header)
}

// execute calls handle, which writes to res, in a savepoint. It stores res unless its status is a
// 5xx.
func execute(ctx context.Context, tx *sql.Tx, id string, res *result, handle func()) error {
	if _, err := tx.ExecContext(ctx, "SAVEPOINT handler"); err != nil {
		return err
	}
	handle()
	if res.WriteHeader(http.StatusOK); res.status >= 500 {
		return nil
	}
	end := "RELEASE SAVEPOINT handler" // fails if the handler has ended the transaction
	if res.status >= 400 {
		end = "ROLLBACK TO SAVEPOINT handler"
	}
	if _, err := tx.ExecContext(ctx, end); err != nil {
		return err
	}
	header, err := json.Marshal(res.header)
	if err != nil {
		return err
	}
	_, err = tx.ExecContext(ctx, "UPDATE operations SET status = $1, headers = $2, body = $3 WHERE id = $4", res.status, string(header), res.body, id)
	return err
}

// A result is an http.ResponseWriter that keeps the response until it has been committed.
type result struct {
	status int
	header http.Header
	body   []byte
}

func (r *result) Header() http.Header { return r.header }

func (r *result) WriteHeader(status int) {
	if r.status == 0 && status >= http.StatusOK {
		r.status = status
	}
}

func (r *result) Write(p []byte) (int, error) {
	r.WriteHeader(http.StatusOK)
	r.body = append(r.body, p...)
	return len(p), nil
}
