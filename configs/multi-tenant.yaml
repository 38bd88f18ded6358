# yaml-language-server: $schema=../internal/config/schema.json
# A multi-tenant API. Clients are identified by verified tokens, so no client can read
# or use up another client's keys.
#
#   UPSTREAM_URL   the API
#   OIDC_ISSUER    the identity provider, such as https://id.example.com
#   AUTHZ_URL      an endpoint that returns 2xx if the client is authorized

server:
  shutdown_grace: 305s       # longer than upstream.response_timeout, so a restart interrupts no import

upstream:
  url: ${UPSTREAM_URL:-http://api:3000}
  health_path: /health       # should check the database; new keys wait while it fails

store:
  type: redis
  key_prefix: "tenants:production:"
  redis:
    url_file: ${REDIS_URL_FILE:-/run/secrets/redis-url}

defaults:
  # The gateway derives this header from the host name. Requests without it are rejected.
  tenant_header: X-Tenant-Id
  identity:
    jwt:
      claim: sub             # with the issuer, identifies the client across token renewals
      jwks_url: ${OIDC_ISSUER:-https://id.example.com}/.well-known/jwks.json
      issuer: ${OIDC_ISSUER:-https://id.example.com}
      audience: api          # reject tokens issued for other services
  # A client's access may have been revoked, so authorize every replay.
  replay_auth:
    url: ${AUTHZ_URL:-http://authz:9000/check}
    timeout: 2s
  max_live_keys_per_scope: 10000 # key quota, so that one client can't fill the shared store

routes:
  - name: writes
    path: /v1/{rest...}

  # Imports are large and slow.
  - name: imports
    methods: [POST]
    path: /v1/imports
    lease: 2m
    max_request_body: 16MiB
