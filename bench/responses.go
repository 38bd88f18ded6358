package main

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"strconv"
	"time"
)

// A response is a kind of upstream response. IDs, hashes, and timestamps differ from one request to
// the next, so that records compress no better than real ones.
type response struct {
	query string // query string that requests the response
	title string
	build func(h http.Header, serial int64) (body string)
}

var (
	minimal = &response{"", "Minimal JSON", minimalResponse}               // for throughput and latency
	express = &response{"express", "Express with helmet", expressResponse} // for sizing
	rails   = &response{"rails", "Rails", railsResponse}
	payment = &response{"payment", "Payment API", paymentResponse}
	webhook = &response{"webhook", "Webhook, status only", minimalResponse}

	responses = []*response{minimal, express, rails, payment, webhook}
)

// clients returns new clients that request the response on the guarded path.
func (r *response) clients() []*client { return newClients(guarded + "?" + r.query) }

func minimalResponse(h http.Header, serial int64) string {
	h.Set("Content-Type", "application/json")
	h.Set("Cache-Control", "no-store")
	return fmt.Sprintf(`{"id":"pay_%012d","object":"payment","amount":1999,"currency":"eur","status":"succeeded",`+
		`"customer":"cus_9s6XKzkNRiz8i3","description":"order 4711","livemode":false}`+"\n", serial)
}

// expressResponse has the default headers of Express 5 with helmet 8 and cors, and a request ID.
func expressResponse(h http.Header, _ int64) string {
	body := fmt.Sprintf(`{"id":"pay_%s","orderId":"%s","customerId":"cus_%s","amount":%d,"currency":"eur","status":"succeeded",`+
		`"paymentMethod":{"type":"card","brand":"visa","last4":"%d"},"description":"Monthly subscription renewal","refunded":false,"createdAt":"%s"}`,
		randomID(24), randomUUID(), randomID(14), fourDigits(), fourDigits(), timestamp())
	h.Set("Content-Security-Policy", "default-src 'self';base-uri 'self';font-src 'self' https: data:;form-action 'self';"+
		"frame-ancestors 'self';img-src 'self' data:;object-src 'none';script-src 'self';script-src-attr 'none';"+
		"style-src 'self' https: 'unsafe-inline';upgrade-insecure-requests")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Origin-Agent-Cluster", "?1")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Strict-Transport-Security", "max-age=31536000; includeSubDomains")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("X-DNS-Prefetch-Control", "off")
	h.Set("X-Download-Options", "noopen")
	h.Set("X-Frame-Options", "SAMEORIGIN")
	h.Set("X-Permitted-Cross-Domain-Policies", "none")
	h.Set("X-XSS-Protection", "0")
	h.Set("Access-Control-Allow-Origin", "*")
	h.Set("X-Request-Id", randomUUID())
	h.Set("Content-Type", "application/json; charset=utf-8")
	h.Set("ETag", fmt.Sprintf(`W/"%x-%s"`, len(body), randomID(27)))
	return body
}

// railsResponse has the default headers of Rails 7.1 in production, and the Location of a
// scaffolded controller.
func railsResponse(h http.Header, _ int64) string {
	id, now := "pay_"+randomID(24), timestamp()
	h.Set("X-Frame-Options", "SAMEORIGIN")
	h.Set("X-XSS-Protection", "0")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("X-Permitted-Cross-Domain-Policies", "none")
	h.Set("Referrer-Policy", "strict-origin-when-cross-origin")
	h.Set("Location", "https://payments.example/api/payments/"+id)
	h.Set("Content-Type", "application/json; charset=utf-8")
	h.Set("Vary", "Accept")
	h.Set("ETag", fmt.Sprintf(`W/"%016x%016x"`, rand.Uint64(), rand.Uint64()))
	h.Set("Cache-Control", "max-age=0, private, must-revalidate")
	h.Set("X-Request-Id", randomUUID())
	h.Set("X-Runtime", fmt.Sprintf("%.6f", rand.Float64()/10))
	h.Set("Strict-Transport-Security", "max-age=63072000; includeSubDomains")
	return fmt.Sprintf(`{"id":"%s","order_id":"%s","user_id":%d,"amount_cents":%d,"tax_cents":0,"currency":"EUR","state":"captured",`+
		`"card_brand":"mastercard","card_last4":"%d","receipt_email":"maria.keller@example.com","description":"Annual subscription renewal",`+
		`"failure_reason":null,"refunded_at":null,"metadata":{"seats":3},"created_at":"%s","updated_at":"%s"}`,
		id, randomUUID(), fourDigits(), fourDigits(), fourDigits(), now, now)
}

// paymentResponse resembles a card charge from a payment provider.
func paymentResponse(h http.Header, _ int64) string {
	id, amount := "pay_"+randomID(24), fourDigits()
	h.Set("Content-Type", "application/json")
	h.Set("Cache-Control", "no-cache, no-store")
	h.Set("Access-Control-Allow-Origin", "*")
	h.Set("Access-Control-Expose-Headers", "Location, X-Request-Id, X-RateLimit-Limit, X-RateLimit-Remaining")
	h.Set("Location", "/api/payments/"+id)
	h.Set("Server", "nginx")
	h.Set("Strict-Transport-Security", "max-age=63072000; includeSubDomains; preload")
	h.Set("Vary", "Origin")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("X-RateLimit-Limit", "10000")
	h.Set("X-RateLimit-Remaining", strconv.Itoa(fourDigits()))
	h.Set("X-Request-Id", randomUUID())
	return fmt.Sprintf(`{"id":"%s","object":"payment","amount":%d,"amount_captured":%d,"amount_refunded":0,"balance_transaction":"txn_%s",`+
		`"billing_details":{"address":{"city":"Hamburg","country":"DE","line1":"Lindenallee 27","line2":null,"postal_code":"20259","state":null},`+
		`"email":"maria.keller@example.com","name":"Maria Keller","phone":null},"captured":true,"created":%d,"currency":"eur","customer":"cus_%s",`+
		`"description":"Annual subscription renewal","disputed":false,"failure_code":null,"failure_message":null,"livemode":true,`+
		`"metadata":{"order_id":"%s"},"outcome":{"network_status":"approved_by_network","reason":null,"risk_level":"normal","risk_score":32,"type":"authorized"},`+
		`"paid":true,"payment_method":"pm_%s","payment_method_details":{"card":{"brand":"visa","checks":{"address_postal_code_check":"pass",`+
		`"cvc_check":"pass"},"country":"DE","exp_month":8,"exp_year":2029,"fingerprint":"%s","funding":"credit","last4":"%d"},"type":"card"},`+
		`"receipt_url":"https://payments.example/receipts/%s","refunded":false,"shipping":null,"status":"succeeded"}`,
		id, amount, amount, randomID(24), time.Now().Unix(), randomID(14), randomUUID(), randomID(24), randomID(16), fourDigits(), randomID(32))
}

func randomID(length int) string {
	const alphabet = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
	id := make([]byte, length)
	for i := range id {
		id[i] = alphabet[rand.N(len(alphabet))]
	}
	return string(id)
}

func randomUUID() string {
	return fmt.Sprintf("%08x-%04x-4%03x-%04x-%012x", rand.Uint32(), rand.N(1<<16), rand.N(1<<12), 1<<15|rand.N(1<<14), rand.Int64N(1<<48))
}

func fourDigits() int { return 1000 + rand.N(9000) }

func timestamp() string { return time.Now().UTC().Format("2006-01-02T15:04:05.000Z") }
