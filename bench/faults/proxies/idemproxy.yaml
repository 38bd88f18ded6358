server: {listen: "LISTEN"}
admin: {listen: "ADMIN"}
upstream: {url: "http://UPSTREAM", REMEDY}
store: {type: redis, key_prefix: "idem:", redis: {url: "redis://STORE"}}
routes: [{name: payments, path: /v1/payments, RULE}]
