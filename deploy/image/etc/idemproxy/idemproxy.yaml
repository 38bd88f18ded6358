# Default configuration; mount your own file over it. Like `idemproxy serve --upstream URL`, it
# guards every POST, PUT, PATCH and DELETE request that has a key.
upstream:
  url: "${IDEMPROXY_UPSTREAM_URL:-}" # docker run -e IDEMPROXY_UPSTREAM_URL=http://…
# You must choose a store (docs/operations/stores.md):
#   to try the proxy     IDEMPROXY_STORE_TYPE=memory, which forgets the keys in a restart
#   one container        IDEMPROXY_STORE_TYPE=file, with a volume at /var/lib/idemproxy
#   several containers   IDEMPROXY_STORE_TYPE=redis, with IDEMPROXY_STORE_REDIS_URL and IDEMPROXY_STORE_KEY_PREFIX
# This file fails `validate --strict` until you make one of these choices (docs/guides/identity.md).
# If your clients send random keys, as SDKs do, list your login's headers, such as X-Api-Key, but not Cookie:
#   random keys          IDEMPROXY_DEFAULTS_REPLAY_SCOPE_HEADERS=Authorization
# If their keys look like order-1, choose an identity:
#   a gateway's header   IDEMPROXY_DEFAULTS_IDENTITY_HEADER=X-Account
#   a JWT                IDEMPROXY_DEFAULTS_IDENTITY_JWT_CLAIM=sub, with …_JWT_JWKS_URL, …_JWT_ISSUER and …_JWT_AUDIENCE
#   an API key           IDEMPROXY_DEFAULTS_IDENTITY_HEADER=Authorization and IDEMPROXY_DEFAULTS_IDENTITY_PERMANENT=true
# It also fails until IDEMPROXY_UPSTREAM_HEALTH_PATH names a path that reads your database (docs/guides/health-path.md).
# IDEMPROXY_DEFAULTS_REFERENCE_JSON=/order_id names a field that finds an unresolved operation in your database. It is logged.
# For at least once (docs/concepts/guarantees.md#choose-a-policy), set IDEMPROXY_DEFAULTS_ON_UNKNOWN_OUTCOME=at-least-once.
# IDEMPROXY_UPSTREAM_CAPACITY=8 makes a spike wait.
# A request with a key gets 413 if its body exceeds IDEMPROXY_DEFAULTS_MAX_REQUEST_BODY, which is 10MiB by default.
# This file lists no routes, so every IDEMPROXY_DEFAULTS_… variable applies to the built-in route.
# IDEMPROXY_ROUTES_… variables replace that route; see docs/operations/running.md#use-environment-variables.
