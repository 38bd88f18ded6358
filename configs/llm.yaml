# yaml-language-server: $schema=../internal/config/schema.json
# Lets a retry resume the stream of an LLM API, so that the model is called once. See
# docs/guides/protocols.md#llm-streams.
#
# It needs a container with at least 128 MiB, and more for concurrent large prompts. If your users
# sign in with cookies instead of Authorization, configure an identity to keep their responses apart.
#
#   REDIS_URL     the store
#   UPSTREAM_URL  the API

server:
  shutdown_grace: 5m                  # longer than any response

upstream:
  url: ${UPSTREAM_URL:-http://127.0.0.1:3000}
  health_path: /health

store:
  type: redis
  key_prefix: "llm:production:"
  redis: {url: "${REDIS_URL:-redis://127.0.0.1:6379/0}"}

routes:
  - name: model
    path: /v1/chat/completions
    ttl: 1h
    replay_scope_headers: [Authorization]
    in_flight: wait                   # a resumed stream arrives smoothly instead of in batches
    event_ids: true                   # lets Last-Event-ID resume the stream
    max_request_body: 24MiB           # the default, 10MiB, is too small for several photos
    max_response_body: 16MiB          # the default, 1MiB, holds about 3,000 tokens
    # Remove these two settings if the endpoint has side effects, such as an agent that runs tools.
    on_unknown_outcome: at-least-once # after a 5xx or a broken stream, a retry calls the model again
    release_statuses: ["4xx"]         # likewise after a 4xx
