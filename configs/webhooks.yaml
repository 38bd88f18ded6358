# yaml-language-server: $schema=../internal/config/schema.json
# A webhook receiver. Senders assign an ID to each delivery, and retry with the
# same ID until they get a 2xx response.
#
#   UPSTREAM_URL  the receiver, which verifies the signatures
#   REDIS_URL     the store for claims and records

upstream:
  url: ${UPSTREAM_URL:-http://webhooks:3000}

store:
  type: redis
  key_prefix: "webhooks:"
  redis:
    url: ${REDIS_URL:-redis://redis:6379/0}

defaults:
  scope_by_route: true       # IDs from different senders may collide
  # Senders retry failed deliveries, and those retries must reach the upstream.
  release_statuses: ["4xx", "5xx"]
  # If the outcome is unknown, a duplicate event is better than a lost one.
  on_unknown_outcome: release

routes:
  # https://docs.github.com/webhooks: each delivery has a GUID that stays the same on redelivery,
  # which is possible for three days.
  - name: github
    methods: [POST]
    path: /webhooks/github
    missing_header: derive
    key_from: [{header: X-GitHub-Delivery}]
    ttl: 96h
    max_request_body: 25MiB  # the largest payload that GitHub sends

  # https://docs.stripe.com/webhooks: retried for up to three days, and manually for longer.
  # The signature and the number of pending webhooks differ from one delivery to the next.
  - name: stripe
    methods: [POST]
    path: /webhooks/stripe
    missing_header: derive
    key_from: [{json: /id}]  # evt_…
    fingerprint:
      body: json
      ignore: [/pending_webhooks]
    ttl: 720h

  # https://shopify.dev/docs/apps/build/webhooks: retried for up to two days.
  - name: shopify
    methods: [POST]
    path: /webhooks/shopify
    missing_header: derive
    key_from: [{header: X-Shopify-Webhook-Id}]
    ttl: 72h
