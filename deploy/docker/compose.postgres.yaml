# Two idemproxy instances in front of an upstream, sharing one PostgreSQL database:
#
#   deploy/docker/create-secrets.sh
#   docker compose -p idemproxy-example-postgres -f deploy/docker/compose.postgres.yaml up
#
# The first command saves a random password in secrets/, and is needed only once. See compose.ha.yaml
# for comments on the common parts.
#
# To adapt it, copy this directory, and rename this file to compose.yaml, which Compose reads by default.
# Deploy your copy with `./redeploy.sh app`, because `up -d` would interrupt the running requests.
#
# Without -p, Compose names the project after this directory. Give your copy of the directory a name
# that no other project has, because `up` replaces the containers of any project with that name.

x-confined: &confined
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges=true"]
  restart: unless-stopped
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}

x-proxy: &proxy
  <<: *confined
  image: idemproxy:local
  pull_policy: never # `make image` builds it; remove this line if you use a registry
  environment:
    IDEMPROXY_UPSTREAM_URL: http://app:3000
    IDEMPROXY_SERVER_DRAIN_DELAY: 5s
    IDEMPROXY_STORE_TYPE: postgres
    IDEMPROXY_STORE_POSTGRES_URL_FILE: /run/secrets/postgres-url
  volumes: ["./config:/etc/idemproxy:ro"]
  secrets: [postgres-url]
  networks: [edge, default, store]
  depends_on:
    postgres: {condition: service_healthy}
    app: {condition: service_started} # so that the application stops last
  healthcheck:
    test: [CMD, /idemproxy, healthcheck, --ready]
    interval: 2s
    timeout: 3s
    retries: 5
    start_period: 10s
  stop_grace_period: 45s

services:
  # Replace this sample payments API with your service. Don't publish its port.
  app:
    image: idemproxy:local
    pull_policy: never
    command: [demo, --api, ":3000"]
    healthcheck: {test: [CMD, /idemproxy, healthcheck, --url, "http://127.0.0.1:3000/payments"], interval: 2s} # optional
    restart: unless-stopped

  entry:
    <<: *confined
    image: haproxy:2.6-alpine
    user: haproxy
    volumes: ["./haproxy:/usr/local/etc/haproxy:ro"]
    networks: [edge]
    ports: ["127.0.0.1:8080:8080"]
    depends_on:
      idemproxy: {condition: service_healthy}
      idemproxy-2: {condition: service_healthy}
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:8404/healthz"]
      interval: 2s
      timeout: 3s
      retries: 5
      start_period: 10s
    stop_signal: SIGUSR1
    stop_grace_period: 50s

  idemproxy: {<<: *proxy, hostname: idemproxy}
  idemproxy-2: {<<: *proxy, hostname: idemproxy-2}

  # Stores claims and responses. fsync and synchronous_commit are on by default, so acknowledged
  # writes are durable. The proxies create their own table.
  postgres:
    <<: *confined
    image: postgres:15-alpine
    user: postgres # the image would otherwise start as root and drop privileges
    environment:
      POSTGRES_USER: idemproxy
      POSTGRES_DB: idemproxy
      POSTGRES_PASSWORD_FILE: /run/secrets/postgres-password # must match postgres-url
    secrets: [postgres-password]
    volumes: ["postgres:/var/lib/postgresql/data"]
    tmpfs: [/tmp, /var/run/postgresql]
    shm_size: 128m
    networks: [store]
    healthcheck:
      # Check over TCP: during initialization, the server listens only on its Unix socket.
      test: [CMD, pg_isready, --quiet, --host=127.0.0.1, --username=idemproxy]
      interval: 2s
      timeout: 3s
      retries: 5
      start_period: 60s
    stop_signal: SIGINT # fast shutdown: closes sessions, flushes and exits
    stop_grace_period: 60s

networks:
  default: {} # the application and the proxies; it has outbound access
  edge: {}
  store: {internal: true}

volumes:
  postgres: {}

secrets: # ./create-secrets.sh creates these files
  postgres-url: {file: ./secrets/postgres-url}
  postgres-password: {file: ./secrets/postgres-password}
