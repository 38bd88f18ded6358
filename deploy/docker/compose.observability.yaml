# Adds Prometheus with the alerts and Grafana with the dashboard to compose.ha.yaml or compose.postgres.yaml:
#
#   docker compose -p idemproxy-example-ha -f deploy/docker/compose.ha.yaml -f deploy/docker/compose.observability.yaml up
#
# In your copy, rename this file to compose.override.yaml, which Compose reads with compose.yaml.
#
#   http://127.0.0.1:3001/d/idemproxy   the dashboard (read-only, no login)
#   http://127.0.0.1:9092/alerts        the alerts; to route them, configure `alerting` in prometheus.yml

x-confined: &confined
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges=true"]
  restart: unless-stopped
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}

services:
  prometheus:
    <<: *confined
    image: prom/prometheus:v3.5.0
    user: nobody
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.time=15d
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../prometheus/rules.yaml:/etc/prometheus/rules.yaml:ro
      - prometheus:/prometheus
    networks: [edge]
    ports: ["127.0.0.1:9092:9090"]
    depends_on:
      idemproxy: {condition: service_healthy}
      idemproxy-2: {condition: service_healthy}
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:9090/-/healthy"]
      interval: 5s
      timeout: 3s
      retries: 3
      start_period: 30s
    stop_grace_period: 30s

  grafana:
    <<: *confined
    image: grafana/grafana:12.1.0
    user: "472"
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true" # read-only access; login is disabled
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_ANALYTICS_CHECK_FOR_PLUGIN_UPDATES: "false"
      GF_PLUGINS_PREINSTALL_DISABLED: "true"
    volumes:
      - ./grafana/datasources.yaml:/etc/grafana/provisioning/datasources/idemproxy.yaml:ro
      - ./grafana/dashboards.yaml:/etc/grafana/provisioning/dashboards/idemproxy.yaml:ro
      - ../grafana/idemproxy.json:/etc/grafana/dashboards/idemproxy.json:ro
      - grafana:/var/lib/grafana
    tmpfs: [/tmp]
    networks: [edge]
    ports: ["127.0.0.1:3001:3000"]
    depends_on:
      prometheus: {condition: service_healthy}
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:3000/api/health"]
      interval: 5s
      timeout: 3s
      retries: 3
      start_period: 60s
    stop_grace_period: 30s

volumes:
  prometheus: {}
  grafana: {}
