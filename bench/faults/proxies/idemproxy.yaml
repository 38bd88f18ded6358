server: {listen: "LISTEN"}
admin: {listen: "ADMIN"}
upstream: {url: "http://UPSTREAM", health_path: /health, REMEDY}
store: {type: redis, redis: {url: "redis://STORE"}}
routes: [{name: payments, path: /v1/payments, RULE}]
