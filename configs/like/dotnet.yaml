# yaml-language-server: $schema=../../internal/config/schema.json
# Replaces IdempotentAPI (https://github.com/ikyriak/IdempotentAPI). configs/like/README.md explains
# how to switch. A reused key gets 422 instead of 400.
#
# Like the library, this file doesn't tell clients apart, so it fails `validate --strict`.
#
#   UPSTREAM_URL  the upstream    REDIS_URL  a dedicated Redis with maxmemory-policy noeviction

upstream:
  url: ${UPSTREAM_URL:-http://api:3000}
  health_path: /health # should check the database; new keys wait while it fails

store:
  type: redis
  key_prefix: "api:production:" # unique to this service and environment
  redis:
    url: ${REDIS_URL:-redis://redis:6379/0}

routes:
  - name: api
    path: /api/{rest...}
    methods: [POST, PATCH]
    header_name: [IdempotencyKey, Idempotency-Key] # the existing header, and the standard one
    release_statuses: ["3xx", "4xx", "5xx"]        # record only successes
