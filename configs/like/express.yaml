# yaml-language-server: $schema=../../internal/config/schema.json
# Replaces express-idempotency (https://github.com/VilledeMontreal/express-idempotency).
# configs/like/README.md explains how to switch. Your handlers no longer need to call isHit(), and a
# reused key gets 422 instead of 417.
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
    path: /{rest...}
    methods: [POST]
    missing_header: pass-through
    fingerprint: {body: json}               # ignore whitespace and member order
    release_statuses: ["3xx", "4xx", "5xx"] # record only successes
