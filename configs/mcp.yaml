# yaml-language-server: $schema=../internal/config/schema.json
# Protects the API that the tools of an MCP server call. See docs/guides/protocols.md#mcp-servers.
# It uses PostgreSQL, because this tool makes payments.
#
# The proxy trusts X-User-Id, so allow only the MCP server to reach it.
#
#   POSTGRES_URL  the database
#   UPSTREAM_URL  the API that the tools call

upstream:
  url: ${UPSTREAM_URL:-http://127.0.0.1:3000}
  health_path: /health

store:
  type: postgres
  key_prefix: "tools:production:"
  postgres: {url: "${POSTGRES_URL:-postgres://postgres@127.0.0.1:5432/postgres}"}

routes:
  - name: payments
    path: /payments
    identity_header: X-User-Id  # set by the MCP server, which authenticates its users
    replay_scope_headers: []    # replay to that user even after a token refresh
    fingerprint: {body: json}   # a model may reorder the arguments; another amount gets 422 key_reuse
    # The defaults, plus 400, 402, and 422, so that an agent can correct its arguments or pay after
    # a decline. Replace 402 with your status for a declined payment. List these three statuses only
    # if your API never sends them after it has acted.
    release_statuses: [400, 401, 402, 421, 422, 425, 429]
