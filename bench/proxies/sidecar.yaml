server: {listen: "LISTEN"}
admin: {listen: "ADMIN"}
upstream: {url: "http://UPSTREAM"}
log: {access: false}
store: {STORE}
routes: [{name: payments, path: /api/payments, lease: LEASE}]
