# yaml-language-server: $schema=../../internal/config/schema.json
# Behaves like @cqrs-ddd/pipeline-idempotency with partitioned keys, whose options the comments name.
# configs/like/README.md explains how to switch. There are three differences:
#
# - releaseOnError also releases the key after a timeout. The proxy leaves the key unresolved if no response arrives.
# - After a crash, the library's lock remains until its TTL ends. The proxy reports an unknown outcome
#   as soon as the lease expires.
# - The library joins the parts of a key with ":", so "a:b" and "c" collide with "a" and "b:c". Here,
#   these are two keys.
#
#   UPSTREAM_URL  the upstream    REDIS_URL  the store for claims and records

upstream:
  url: ${UPSTREAM_URL:-http://commands:3000}
  health_path: /health       # should check the database; new keys wait while it fails

store:
  type: redis                # new RedisIdempotencyStore(client, …)
  key_prefix: "idemp:"       # keyPrefix
  redis:
    url: ${REDIS_URL:-redis://redis:6379/0}

defaults:
  in_flight: reject          # a duplicate never waits, even if the first client has left
  version: v1                # version: changing it invalidates all existing records
  scope_by_route: true       # action: the route name is part of the key
  tenant_header: X-Tenant-Id # includeTenant
  require_tenant: true       # requireTenant
  identity:
    headers: [X-User-Id]     # principal: set by a gateway after it authenticates the client
  replay_scope_headers: [X-Ability-Digest] # replayScopeFactory: no replay if the permissions differ
  # Like the original, this releases the key after a 502 or 504, so the file fails `validate --strict`.
  release_statuses: ["4xx", "5xx"] # releaseOnError: a failed command can be retried

routes:
  - name: payments.charge
    methods: [POST]
    path: /commands/charge-payment

  - name: invoices.create
    methods: [POST]
    path: /commands/create-invoice
    missing_header: pass-through # onMissingOperation: 'skip'
