// Command go is a sample payments service that uses Once. It connects to DATABASE_URL and listens
// on PORT.
package main

import (
	"cmp"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	_ "github.com/jackc/pgx/v5/stdlib"
)

func main() {
	db, err := sql.Open("pgx", os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	http.Handle("POST /v2/payments", Once(db, account, http.HandlerFunc(pay)))
	server := &http.Server{Addr: "127.0.0.1:" + cmp.Or(os.Getenv("PORT"), "3000"), ReadTimeout: time.Minute}
	log.Fatal(server.ListenAndServe())
}

// account returns the client that the gateway has authenticated.
func account(r *http.Request) string { return r.Header.Get("X-Account") }

func pay(w http.ResponseWriter, r *http.Request) {
	var payment struct {
		Amount    int32
		Reference *string
	}
	if err := json.NewDecoder(r.Body).Decode(&payment); err != nil || payment.Amount <= 0 {
		respond(w, http.StatusBadRequest, `{"error":"invalid"}`)
		return
	}
	var balance int
	_, err := Tx(r).ExecContext(r.Context(), "INSERT INTO payments VALUES ($1, $2, $3)", account(r), payment.Reference, payment.Amount)
	if err == nil {
		const debit = "UPDATE accounts SET balance = balance - $1 WHERE name = $2 RETURNING balance"
		err = Tx(r).QueryRowContext(r.Context(), debit, payment.Amount, account(r)).Scan(&balance)
	}
	var pgErr *pgconn.PgError
	switch {
	case errors.As(err, &pgErr) && pgErr.Code == "23505": // unique violation
		respond(w, http.StatusBadRequest, `{"error":"exists"}`)
	case errors.Is(err, sql.ErrNoRows), balance < 0:
		respond(w, http.StatusPaymentRequired, `{"error":"declined"}`)
	case err != nil:
		log.Print(err)
		w.WriteHeader(http.StatusInternalServerError)
	default:
		respond(w, http.StatusCreated, fmt.Sprintf(`{"balance":%d}`, balance))
	}
}

func respond(w http.ResponseWriter, status int, body string) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	w.Write([]byte(body))
}
