server: {listen: "LISTEN"}
admin: {listen: "ADMIN"}
upstream: {url: "http://UPSTREAM"}
log: {access: ACCESS}
store: {STORE}
routes: [{name: payments, path: /api/payments, ttl: TTL, preset: webhook, header_name: Idempotency-Key}]
