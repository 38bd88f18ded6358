# Configuration for the proxies. The compose file sets the upstream and the store through
# environment variables. See docs/configuration.md for all settings.

server:
  # After SIGTERM, a proxy reports that it is not ready and keeps serving for this long. The load
  # balancer must notice in that time: haproxy.cfg checks every second and needs two failures, which
  # takes at most 2.5s.
  drain_delay: 5s
  # Time for in-flight requests to complete and be recorded. Must exceed response_timeout.
  shutdown_grace: 35s

upstream:
  response_timeout: 30s

store:
  key_prefix: "payments:"  # unique per upstream: upstreams with the same prefix share their keys

# Scope keys by client, so that two accounts can use the same key. Your gateway must set the header.
# defaults:
#   identity_header: X-Account

routes:
  - name: payments         # requires a key
    methods: [POST]
    path: /payments

  - name: others           # the key is optional
    path: /{rest...}
    missing_header: pass-through
