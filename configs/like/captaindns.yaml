# yaml-language-server: $schema=../../internal/config/schema.json
# Behaves like the public API of CaptainDNS. configs/like/README.md explains how to
# switch. There are two differences:
#
# - CaptainDNS charges a credit for a replay. Here, a replay reaches your service only through replay_auth.url.
# - CaptainDNS does not document concurrent duplicates. Here, they get 409 in_progress.
#
#   UPSTREAM_URL  the upstream    REDIS_URL  the store for claims and records

upstream:
  url: ${UPSTREAM_URL:-http://api:3000}
  health_path: /health       # should check the database; new keys wait while it fails

store:
  type: redis
  key_prefix: "public-api:"
  redis:
    url: ${REDIS_URL:-redis://redis:6379/0}

routes:
  - name: public-api
    methods: [POST]          # only POST is guarded
    path: /public/v1/{rest...}
    missing_header: pass-through # the header is optional
    identity:
      headers: [Authorization] # each API key has its own scope, which is stored hashed
      permanent: true        # API keys don't rotate
      on_missing: anonymous  # the API returns 401 itself
    replay_scope_headers: [] # the API key is already part of the scope
    fingerprint:
      parts: [body]          # SHA-256 of the raw body
    in_flight: reject        # a duplicate never waits, even if the first client has left
    mismatch_status: 409
    errors:
      codes: {key_reuse: IDEMPOTENCY_CONFLICT}
    # Like the original, this releases the key after a 502 or 504, so the file fails `validate --strict`.
    release_statuses: ["3xx", "4xx", "5xx"] # record only successful responses
