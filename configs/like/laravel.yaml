# yaml-language-server: $schema=../../internal/config/schema.json
# Replaces laravel-idempotency (https://github.com/square1-io/laravel-idempotency).
# configs/like/README.md explains how to switch. All guests count as one client, because the proxy
# does not use IP addresses.
#
# This file fails `validate --strict`, because a retry with a refreshed token is executed again. If
# your tokens are refreshed, choose another identity (docs/guides/identity.md).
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
    identity: {headers: [Authorization], on_missing: anonymous} # each token is one client
    fingerprint: {body: json}
    release_statuses: []                                        # record every response
    unknown_statuses: []
    replay_header: Idempotency-Replayed                         # the value is true, not the key
