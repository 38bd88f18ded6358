# Your service, one proxy, and one durable Redis.
#
#   docker compose -p idemproxy-example -f deploy/docker/compose.single.yaml up
#   curl -i http://127.0.0.1:8080/payments -H 'Idempotency-Key: order-1' -d '{"amount": 1999}'
#
# To adapt it, copy this directory, and rename this file to compose.yaml, which Compose reads by default.
# Put your routes in config/idemproxy.yaml, and deploy your service with redeploy.sh. Clients can't
# connect while the proxy itself restarts; compose.ha.yaml avoids that. To add the proxy to a project
# that you already have, follow docs/guides/compose.md.
#
# Without -p, Compose names the project after this directory. Give your copy of the directory a name
# that no other project has, because `up` replaces the containers of any project with that name.

services:
  # Replace this sample payments API with your service. Don't publish its port.
  app:
    image: idemproxy:local
    pull_policy: never
    command: [demo, --api, ":3000"]
    healthcheck: {test: [CMD, /idemproxy, healthcheck, --url, "http://127.0.0.1:3000/payments"], interval: 2s} # optional
    restart: unless-stopped

  idemproxy:
    image: idemproxy:local
    pull_policy: never # `make image` builds it; remove this line if you use a registry
    environment:
      IDEMPROXY_UPSTREAM_URL: http://app:3000
      IDEMPROXY_STORE_TYPE: redis
      IDEMPROXY_STORE_REDIS_URL: redis://redis:6379/0
    volumes: ["./config:/etc/idemproxy:ro"] # mount the directory, so that edits are reloaded
    ports: ["127.0.0.1:8080:8080"]
    networks: [default, store]
    depends_on: # so that the proxy stops first
      app: {condition: service_started, restart: true} # also when `up -d` replaces the service
      redis: {condition: service_started}
    healthcheck: {test: [CMD, /idemproxy, healthcheck, --ready], interval: 2s, start_period: 30s}
    stop_grace_period: 40s # longer than shutdown_grace, so that requests finish and are recorded
    restart: unless-stopped

  # Redis syncs every write to the volume and never evicts a key. If it forgot a key, a retry would
  # execute again. When Redis is full, new keys get 503. To size it, see docs/operations/stores.md#capacity.
  redis:
    image: redis:7-alpine
    command: redis-server --appendonly yes --appendfsync always --maxmemory 256mb --maxmemory-policy noeviction --protected-mode no
    volumes: ["redis:/data"]
    networks: [store]
    restart: unless-stopped

networks:
  store: {internal: true} # Redis has no password, so only the proxy may reach it

volumes:
  redis: {}
