# yaml-language-server: $schema=../../internal/config/schema.json
# Replaces kong-plugin-idempotency (https://github.com/udleinati/kong-plugin-idempotency).
# configs/like/README.md explains how to switch. Put idemproxy between Kong and your service, and let
# clients reach it only through Kong, which sets X-Consumer-ID.
#
# This file fails `validate --strict`, because it accepts the same duplicates as the plugin.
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
    header_name: X-Idempotency-Key
    missing_header: pass-through
    identity: {headers: [X-Consumer-ID], on_missing: anonymous}
    # If Kong authenticates every request, let a consumer with a refreshed token get the replay:
    # replay_scope_headers: []
    # The plugin treats the same key on two paths as two operations. To keep that behavior:
    # scope_by_path: true

    # For payments, omit these two lines.
    release_statuses: ["5xx"]
    on_store_failure: pass-through # forward requests unguarded while the store is down
