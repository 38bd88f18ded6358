server:
  listen: :8080
  tls:
    cert_file: ""
    key_file: ""
    client_ca_file: ""
  read_header_timeout: 10s
  body_timeout: 30s
  send_timeout: 1m
  idle_timeout: 2m
  max_connections: 0
  outage_timeout: 5s
  drain_delay: 0s
  shutdown_grace: 30s
  trusted_proxies:
    - loopback
    - private
  forwarded_for: append
admin:
  listen: :9090
  ready_requires_store: startup
control:
  listen: ""
  token_file: ""
  pprof: false
upstream:
  url: http://127.0.0.1:3000
  health_path: /health
  response_timeout: 5m
  capacity: 0
  keep_alive: true
  max_idle_conns: 256
  max_connection_age: 10s
  preserve_host: true
  tls:
    ca_file: ""
    cert_file: ""
    key_file: ""
    server_name: ""
    insecure_skip_verify: false
limits:
  max_concurrent: 1024
  max_buffered_bytes: "0"
store:
  type: file
  key_prefix: "idem:"
  timeout: 2s
  memory:
    max_entries: 200000
    max_bytes: "0"
    cleanup_interval: 1m
  file:
    path: /var/lib/idemproxy/idemproxy.db
    max_size: "0"
  redis:
    url: ""
    url_file: ""
    addresses: []
    master_name: ""
    db: 0
    cluster: auto
    sentinel:
      username: ""
      password: ""
      password_file: ""
    username: ""
    password: ""
    password_file: ""
    tls:
      ca_file: ""
      cert_file: ""
      key_file: ""
      insecure_skip_verify: false
      server_name: ""
    connect_timeout: 5s
    pool_size: 0
    require_noeviction: true
    eviction_policy: ""
  postgres:
    url: ""
    url_file: ""
    username: ""
    password: ""
    password_file: ""
    connect_timeout: 5s
    table: idemproxy.idempotency_keys
    auto_migrate: true
    purge_interval: 1m
    max_conns: 10
  encryption:
    keys: []
    accept_plain: false
log:
  level: info
  format: json
  access: true
tracing:
  otlp_endpoint: ""
  sample_ratio: 1.0
defaults:
  mode: enforce
  header_name:
    - Idempotency-Key
  ttl: 24h
  unknown_ttl: 0s
  lease: 30s
  response_timeout: 0s
  missing_header: reject
  key_from: []
  max_key_length: 255
  max_scope_length: 255
  version: ""
  tenant_header: ""
  identity_header: ""
  identity:
    headers: []
    from: []
    on_missing: reject
    permanent: false
    jwt:
      claim: ""
      jwks_url: ""
      jwks_file: ""
      secret_file: ""
      issuer: ""
      audience: ""
      on_invalid: reject
  scope_by_path: false
  max_live_keys_per_scope: 0
  fingerprint:
    enabled: true
    parts:
      - method
      - path
      - query
      - body
    body: auto
    headers: []
    cookies: []
    ignore: []
  mismatch_status: 422
  replay_scope_headers:
    - Authorization
  replay_auth:
    url: ""
    timeout: 5s
  in_flight: reattach
  in_flight_status: 409
  in_flight_wait: 1m
  reference:
    header: ""
    json: ""
    xml: ""
    query: ""
    form: ""
    cookie: ""
    path: ""
  redact_path: false
  on_unknown_outcome: hold
  reconcile:
    url: ""
    items: ""
    match: ""
    done_if:
      json: ""
      equals: ""
    wrap: ""
    status: 200
  release_statuses:
    - "401"
    - "421"
    - "425"
    - "429"
  release_if: []
  unknown_statuses:
    - "502"
    - "503"
    - "504"
  on_store_failure: reject
  docs_url: ""
  errors:
    format: problem
    codes: {}
    page_file: ""
  cors:
    origins: []
    credentials: false
  expose_expiry: false
  replay_header: X-Idempotent-Replay
  forward_key: true
  event_ids: false
  max_request_body: 10MiB
  record_response: full
  drop_response_headers: []
routes:
  - name: payments
    methods:
      - POST
      - PUT
      - PATCH
      - DELETE
    host: ""
    path: /api/payments
    query: {}
    headers: {}
    mode: enforce
    preset: ""
    header_name:
      - Idempotency-Key
    ttl: 24h
    unknown_ttl: 0s
    lease: 30s
    response_timeout: 0s
    missing_header: reject
    key_from: []
    max_key_length: 255
    max_scope_length: 255
    version: ""
    tenant_header: ""
    identity_header: ""
    identity:
      headers: []
      from: []
      on_missing: reject
      permanent: false
      jwt:
        claim: ""
        jwks_url: ""
        jwks_file: ""
        secret_file: ""
        issuer: ""
        audience: ""
        on_invalid: reject
    scope_by_path: false
    max_live_keys_per_scope: 0
    fingerprint:
      enabled: true
      parts:
        - method
        - path
        - query
        - body
      body: auto
      headers: []
      cookies: []
      ignore: []
    mismatch_status: 422
    replay_scope_headers:
      - Authorization
    replay_auth:
      url: ""
      timeout: 5s
    in_flight: reattach
    in_flight_status: 409
    in_flight_wait: 1m
    reference:
      header: ""
      json: ""
      xml: ""
      query: ""
      form: ""
      cookie: ""
      path: ""
    redact_path: false
    on_unknown_outcome: hold
    reconcile:
      url: ""
      items: ""
      match: ""
      done_if:
        json: ""
        equals: ""
      wrap: ""
      status: 200
    release_statuses:
      - "401"
      - "421"
      - "425"
      - "429"
    release_redirects: []
    release_if: []
    unknown_statuses:
      - "502"
      - "503"
      - "504"
    on_store_failure: reject
    docs_url: ""
    errors:
      format: problem
      codes: {}
      page_file: ""
    cors:
      origins: []
      credentials: false
    expose_expiry: false
    replay_header: X-Idempotent-Replay
    forward_key: true
    event_ids: false
    max_request_body: 10MiB
    record_response: full
    drop_response_headers: []
