# yaml-language-server: $schema=../../internal/config/schema.json
# Behaves like the idempotent() middleware of actor-ts, whose options the comments name.
# configs/like/README.md explains how to switch. There are three differences:
#
# - In actor-ts, a handler that throws releases the key. The proxy sees only a 500, and records it. If
#   your service never acts before it throws, you can set release_statuses: [500].
# - A full InMemoryCache evicts keys, whereas a full idemproxy store rejects new ones.
# - actor-ts's error for an invalid key names the length limit or the index of the offending
#   character. The proxy's simple errors omit both.
#
#   UPSTREAM_URL  the upstream    REDIS_URL  a dedicated Redis with maxmemory-policy noeviction

upstream:
  url: ${UPSTREAM_URL:-http://api:3000}
  health_path: /health       # should check the database; new keys wait while it fails

store:
  type: redis                # cache: new RedisCache(…): every pod sees the same keys
  key_prefix: "idem:"        # keyPrefix
  redis:
    url: ${REDIS_URL:-redis://redis:6379/0}

# For ttlMs, maxKeyLength, and maxScopeLength, use ttl, max_key_length, and max_scope_length.
defaults:
  in_flight: reject          # a duplicate never waits, even if the first client has left
  header_name: idempotency-key # headerName; header names are case-insensitive
  identity:                  # identity: (req) => req.headers['x-account'] ?? 'anon'
    headers: [X-Account]
    on_missing: anonymous
  replay_scope_headers: []   # the account, key and request are sufficient for a replay
  release_statuses: []       # replay every response from the handler, including a 500
  unknown_statuses: []
  errors:
    format: simple           # {"error": "idempotency-key in-flight; retry shortly", …}

routes:
  - name: payments
    path: /api/payments

  # Some clients of these endpoints don't send keys yet.
  - name: orders
    path: /api/orders/{rest...}
    missing_header: pass-through
