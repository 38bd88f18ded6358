# yaml-language-server: $schema=../internal/config/schema.json
# A payments API behind two idemproxy instances that share one PostgreSQL database. If the database
# can fail over, give it a synchronous standby. The API's own database server is fine, but requests with
# a new key then get a retryable 503 while it restarts. Give the proxy its own user, with the CREATE
# privilege on the database: it creates its table, and deletes expired rows.
#
#   POSTGRES_URL            the database
#   POSTGRES_PASSWORD_FILE  file with the password, such as a mounted secret
#   UPSTREAM_URL            the API

server:
  drain_delay: 5s            # gives load balancers time to stop routing to a terminating instance
  shutdown_grace: 65s        # longer than upstream.response_timeout, so in-flight charges finish and are recorded

upstream:
  url: ${UPSTREAM_URL:-http://payments-api:3000}
  health_path: /health       # should check the database; new keys wait while it fails
  response_timeout: 60s      # card networks can be slow

store:
  type: postgres
  key_prefix: "payments:production:"
  postgres:
    url: ${POSTGRES_URL:-postgres://postgres:5432/payments?sslmode=verify-full}
    username: payments
    password_file: ${POSTGRES_PASSWORD_FILE:-/run/secrets/postgres-password}

defaults:
  ttl: 72h                   # longer than any client's retry period
  identity:
    headers: [X-Account-Id]  # set by the API gateway, which authenticates clients
  # Replay to the same account even if it has refreshed its token. Any user of the account who knows the key
  # and the request then gets the response, unless you add the user's ID to identity.headers.
  # Remove this line if clients can set X-Account-Id themselves.
  replay_scope_headers: []
  # A proxy written in Go, such as Caddy or Thruster, may resend a POST that has the key header.
  # The API still gets Idempotency-Operation, which it can pass to a payment provider as that call's key.
  forward_key: false
  expose_expiry: true        # tell clients how long a retry gets the same response
  docs_url: https://docs.example.com/payments/idempotency

routes:
  # The retries of a charge with an unknown outcome are blocked until an operator resolves it.
  - name: charges
    methods: [POST]
    path: /v1/payments
    fingerprint: {body: json}      # an iOS retry may reorder the JSON members
    reference: {json: /reference}  # lets an operator find the payment in your service

  - name: refunds
    methods: [POST]
    path: /v1/payments/{id}/refunds

  # Older apps send X-Idempotency-Key or no key. A duplicate order is better than a lost one.
  # Don't accept X-Request-Id as a key: gateways add a new one to every request.
  - name: orders
    methods: [POST]
    path: /v1/orders
    header_name: [Idempotency-Key, X-Idempotency-Key]
    missing_header: pass-through
    on_unknown_outcome: at-least-once

  # A new route on trial: all requests pass through, and idemproxy_observed_requests_total counts what
  # enforce mode would have done.
  - name: payouts
    methods: [POST]
    path: /v1/payouts
    mode: observe

  # The body contains a new timestamp on each attempt, so it is not compared. The path still is, or a
  # job with the key of a payment would get that payment's response.
  - name: jobs
    methods: [POST]
    path: /v1/jobs
    fingerprint: {parts: [method, path, query]}
