# yaml-language-server: $schema=../internal/config/schema.json
# A webhook receiver, with one route per sender. Keep the routes that you need,
# and change their paths to yours. docs/guides/webhooks.md explains each key.
#
#   UPSTREAM_URL  your service, which must still verify the signatures
#   WEBHOOK_HOST  the host name in your webhook URLs; requests for other hosts are not guarded
#   REDIS_URL     the store that remembers which events were handled

upstream:
  url: ${UPSTREAM_URL:-http://webhooks:3000}
  health_path: /health       # should check the database; new keys wait while it fails
  # An event can run twice if the service closes a reused connection. Without reuse, more than
  # about 400 requests per second to another host need net.ipv4.tcp_tw_reuse=1 on Linux.
  keep_alive: false

store:
  type: redis
  key_prefix: "webhooks:production:"
  redis:
    url: ${REDIS_URL:-redis://redis:6379/0}

routes:
  - name: stripe
    host: ${WEBHOOK_HOST:-hooks.example.com}
    path: /webhooks/stripe
    preset: webhook
    key_from: [{json: /id}]

  - name: github
    host: ${WEBHOOK_HOST:-hooks.example.com}
    path: /webhooks/github
    preset: webhook
    key_from:
      # Two apps or hooks get different payloads with the same delivery ID.
      - all: [{header: X-GitHub-Hook-ID}, {header: X-GitHub-Delivery}]
      - header: X-GitHub-Delivery
    max_request_body: 25MiB

  - name: shopify
    host: ${WEBHOOK_HOST:-hooks.example.com}
    path: /webhooks/shopify
    preset: webhook
    # Not X-Shopify-Event-Id, which all deliveries for one merchant action share.
    key_from: [{header: X-Shopify-Webhook-Id}]

  - name: slack
    host: ${WEBHOOK_HOST:-hooks.example.com}
    path: /webhooks/slack
    preset: webhook
    key_from: [{all: [{json: /api_app_id}, {json: /event_id}]}]

  - name: standard-webhooks
    host: ${WEBHOOK_HOST:-hooks.example.com}
    path: /webhooks/standard
    preset: webhook
    key_from: [{header: webhook-id}]

  - name: sns
    host: ${WEBHOOK_HOST:-hooks.example.com}
    path: /webhooks/sns
    preset: webhook
    key_from:
      - all: [{json: /TopicArn}, {json: /MessageId}]
      - header: x-amz-sns-message-id  # raw message delivery

  - name: pubsub
    host: ${WEBHOOK_HOST:-hooks.example.com}
    path: /webhooks/pubsub
    preset: webhook
    key_from:
      # A message ID is unique only within its topic. The headers are for unwrapped payloads.
      - all: [{header: x-goog-pubsub-subscription-name}, {header: x-goog-pubsub-message-id}]
      - all: [{json: /subscription}, {json: /message/messageId}]
    max_request_body: 16MiB  # 10 MB of data, in base64

  - name: cloudevents
    host: ${WEBHOOK_HOST:-hooks.example.com}
    path: /webhooks/cloudevents
    preset: webhook
    # Uncomment this if your service replies with an event, as in Knative, or a redelivery loses the reply.
    # Anyone who can reach this route and knows an event's source and ID can then read its reply.
    # record_response: full
    key_from:
      # Binary mode comes first, because its body is data that may have an "id" of its own.
      - all: [{header: ce-source}, {header: ce-id}]
      - all: [{json: /source}, {json: /id}]  # structured mode
