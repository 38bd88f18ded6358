server: {listen: "LISTEN"}
admin: {listen: "ADMIN"}
upstream: {url: "http://UPSTREAM"}
store: {type: memory}
routes: [{name: payments, path: /payments, identity_header: X-Account, on_unknown_outcome: POLICY}]
