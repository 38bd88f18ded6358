defaults:
  missing_header: derive # each route sets its own key_from
  errors: {codes: {key_reuse: OVERRIDDEN}}
routes:
  - name: adyen
    path: /adyen
    header_name: []
    key_from: [{all: [{json: /eventCode}, {json: /pspReference}]}, pass]
  - name: hooks
    path: /hooks
    mode: observe
    key_from:
      - header: X-GitHub-Delivery
      - json: /id
      - fingerprint: 10s
    identity:
      jwt: {claim: sub, secret_file: /run/secrets/hmac, issuer: https://id.example.com}
    fingerprint: {body: json, ignore: [/timestamp, "*.x"], cookies: [PHPSESSID]}
    in_flight: wait
    in_flight_wait: 3s
    max_live_keys_per_scope: 1000
    expose_expiry: true
    replay_auth: {url: "http://auth:9000/check"}
    errors:
      format: simple
      codes:
        key_reuse: IDEMPOTENCY_CONFLICT
        in_progress: ${CODE:-BUSY}
