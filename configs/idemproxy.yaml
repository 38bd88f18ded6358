# yaml-language-server: $schema=../internal/config/schema.json
# Every setting with its default, and an example route. Copy what you change.
#
# Durations need a unit: 24h, 30m, 500ms. Sizes: 65536, 64KiB, 1MiB. ${VAR} and
# ${VAR:-default} are expanded inside values; $${ is a literal ${. Settings can also be given
# by variables, such as IDEMPROXY_UPSTREAM_URL or, for the first route, IDEMPROXY_ROUTES_0_TTL.

server:
  listen: ":8080"            # where requests arrive: HTTP/1.1, and HTTP/2 with or without TLS
  tls:                       # "" = plain HTTP. Renewed files are taken up without a restart
    cert_file: ""
    key_file: ""
    client_ca_file: ""       # clients must then show a certificate of one of these authorities
  read_header_timeout: 10s   # to receive the header of a request
  body_timeout: 30s          # a guarded request whose body comes at less than 1 KiB a second for so long is refused
  send_timeout: 60s          # a client that takes less than 1 KiB a second of a response for so long is cut off
  idle_timeout: 120s         # how long a connection may wait for its next request
  max_connections: 0         # more wait to be accepted; 0 = no bound
  drain_delay: 0s            # after SIGTERM: not ready, but still serving, so that load balancers notice
  shutdown_grace: 30s        # then: for running requests to end and be recorded
  status_path: ""            # such as /.idempotency: GET on it tells clients what is known of a key; "" = none
  # whose X-Forwarded-* and Forwarded are kept: CIDRs, addresses, loopback, private
  trusted_proxies: [loopback, private]

admin:
  listen: ":9090"            # /metrics, /healthz, /readyz; "" = none
  # ready_requires_store: startup # /readyz waits for the store once | true: 503 during every store outage | false: never

control:                     # for operators: keys, status, drain, reload, log level (docs/control-api.md)
  listen: ""                 # "" = none | 127.0.0.1:9091; beyond loopback only with token_file
  token_file: ""             # a file with the token of all requests; without it nothing can be changed
  pprof: false               # Go's profiles below /debug/pprof/

upstream:
  url: http://127.0.0.1:3000 # the service: http://, https://, h2c:// (HTTP/2 without TLS) or unix:///path/to.sock
  connect_timeout: 5s        # to connect, TLS included
  response_timeout: 5m       # for the response to a guarded request; over = unknown outcome
  keep_alive: true           # use a connection again that the service left open; false for old services
  max_idle_conns: 256        # connections kept for the next requests
  preserve_host: true        # false: the service sees its own host name instead of the client's
  tls:                       # for https://
    ca_file: ""              # "" = the system's certificates
    cert_file: ""            # what the proxy shows the service; renewed files are taken up
    key_file: ""
    server_name: ""          # the name in its certificate, where url has another or an address
    insecure_skip_verify: false

limits:                      # beyond either: 503 overloaded
  max_concurrent: 1024       # concurrent guarded requests; 0 = no limit
  max_buffered_bytes: 0B     # bodies of guarded requests and responses in memory;
                             # 0 = a quarter of the container's memory, at most 256 MiB

store:
  type: memory               # memory: one replica, forgotten at restart; file: one replica, on its disk;
                             # redis and postgres: shared by all replicas, kept by the server
  key_prefix: "idem:"        # begins every key; services on one Redis or PostgreSQL need one each
  timeout: 500ms             # for one store operation
  compress_above: 0B         # records larger than this are compressed in the store; 0 = none
  memory:
    max_entries: 200000      # full = 503; what is alive is never evicted
    max_bytes: 0B            # full, too; 0 as for max_buffered_bytes
    cleanup_interval: 60s    # between two removals of what has expired
  file:
    path: /var/lib/idemproxy/idemproxy.db # for one process at a time
    max_size: 0B             # at this size new claims are refused; 0 = as large as the disk
  redis:
    # One server, or the one address of a Cluster: url. A Cluster: addresses. Sentinel: addresses and master_name.
    url: ""                  # redis://[user[:password]@]host[:port][/db], rediss:// for TLS, unix://; "" = redis://127.0.0.1:6379/0
    url_file: ""             # a file that holds the url
    addresses: []            # [host:port, …]
    master_name: ""
    db: 0                    # beside addresses; a url has its own
    cluster: auto            # whether one address is that of a Cluster: auto | true | false
    sentinel:                # by default what Redis itself gets
      username: ""
      password: ""
      password_file: ""
      # tls: false           # whether they speak TLS, with the settings of tls below
    username: ""
    password: ""
    password_file: ""        # a file that holds the password, read again for every new connection
    tls:                     # on with rediss:// or when anything is set here
      # enabled: true        # where nothing else is needed; false: for Sentinels alone
      ca_file: ""            # "" = the system's certificates
      cert_file: ""
      key_file: ""
      insecure_skip_verify: false
      server_name: ""        # "" = the host of the url
    connect_timeout: 5s      # for TCP, TLS and login, in the background: operations still end after timeout
    pool_size: 0             # most connections to one server; 0 = 64
    wait_replicas: 0         # replicas that must have a claim before it counts; records wait for them too
    require_noeviction: false # true: don't start, and reject new keys, unless Redis can't evict claims (recommended)
    eviction_policy: ""      # noeviction, if the service's console says so and Redis itself doesn't report it
  postgres:
    url: ""                  # postgres://[user[:password]@]host[:port]/database[?sslmode=verify-full]
    url_file: ""             # a file that holds the url; its user and password are read again for every new connection
    username: ""             # if the url has none
    password: ""             # the same; needs no percent-encoding
    password_file: ""        # read again for every new connection, such as a token that a sidecar renews
    connect_timeout: 5s      # for a new connection; operations fail after store.timeout, and it goes on for the next ones
    table: idemproxy.idempotency_keys # schema.table
    auto_migrate: true       # makes the table; false: run what `idemproxy schema postgres` prints
    purge_interval: 1m       # between two removals of what has expired
    max_conns: 10            # most connections to the server
  encryption:                # AES-256-GCM, in every store; without keys responses are readable there
    keys: []                 # [{id: k1, key_file: /run/secrets/k1}]: the first encrypts, all decrypt; or key: 32 bytes as base64 or hex
    accept_plain: false      # true reads entries from before keys were set, for the longest ttl after that

log:
  level: info                # debug | info | warn | error
  format: json               # json | console
  access: true               # a line for every request that a route matches

tracing:                     # OpenTelemetry, of the requests that a route matches
  otlp_endpoint: ""          # "" = none | http://host:4318, https://… | gRPC: host:4317, grpc://…, with TLS grpcs://…
  sample_ratio: 1            # of the traces that begin here; of others the client's decision counts

# Any field of a route but name, methods, host and path: what every route starts from.
defaults: {}

# The most specific path wins, by the rules of Go's net/http; two that conflict are an
# error. Requests that no route matches pass through unguarded.
routes:
  - name: payments           # label in metrics and logs
    methods: [POST, PUT, PATCH, DELETE]
    host: ""                 # only requests for this host
    path: /api/payments      # also /api/orders/{id} and /api/{rest...}
    query: {}                # only requests with these parameters or form fields, such as {route: checkout/confirm}
    headers: {}              # only requests with these headers, such as {SOAPAction: "urn:shop#pay"}
    mode: enforce            # observe: forward everything, count and log what would have been done
                             # off: forward everything unguarded, also what a less specific route would guard

    # The key
    header_name: Idempotency-Key # or a list of aliases: [Idempotency-Key, X-Idempotency-Key]
    missing_header: reject   # 400 without a key | pass-through: forward it unguarded | derive: see key_from
    key_from: []             # with derive, tried in order: [{header: X-GitHub-Delivery}, {json: /id},
                             # {query: request_id}, {form: token}, {all: [{json: /code}, {json: /reference}]},
                             # {fingerprint: 10s}]. The last one needs an identity, or cookies or headers of
                             # fingerprint, to tell clients apart; pass in its place forwards what has no key
    max_key_length: 255      # bytes
    forward_key: true        # the service sees the key
    ttl: 24h                 # how long a response is kept, from its completion
    lease: 30s               # renewed while the request runs; over without a response = unknown outcome
    version: ""              # changing it forgets all earlier records of this route

    # Whose key: the same key of two clients is two operations
    tenant_header: ""        # header with the client's tenant
    # require_tenant: true   # 400 without a tenant; only with tenant_header
    identity_header: ""      # header that names the client; short for identity: {headers: [it]}
    identity:
      headers: []            # several that name the client together
      on_missing: reject     # 400 | anonymous: all such clients are one
      jwt:                   # the client is who a verified bearer token says
        claim: ""            # such as sub; "" = no tokens are read. Keys from one of the next three:
        jwks_url: ""         # https://id.example.com/.well-known/jwks.json
        jwks_file: ""
        secret_file: ""      # of an HMAC, 32 bytes or more
        issuer: ""           # what iss must be; "" = anything, and each issuer's clients are others
        audience: ""         # what must be in aud; "" = anything
        on_invalid: reject   # 401 | missing: as if there were no token
    max_scope_length: 255    # bytes of each of these values
    scope_by_route: false    # true: one key on two routes is two operations
    max_live_keys_per_scope: 0 # most live keys of one client; beyond it 429; 0 = no bound

    # The same request, or another one with the same key?
    fingerprint:
      enabled: true
      parts: [method, path, query, body]
      body: auto             # forms by fields and files, others byte by byte | json: also JSON by value | exact: all byte by byte
      headers: []            # more headers that must be the same
      cookies: []            # cookies that must be the same, such as [PHPSESSID]
      ignore: []             # what doesn't count: form fields, such as [token, "*.x"]; with json also JSON pointers,
                             # such as [/timestamp]
    mismatch_status: 422     # 422 | 409, for another request with the same key

    # Responses
    replay_scope_headers: [Authorization] # a replay needs the same values (of a verified token: the same client);
                             # [] = key and request are enough
    replay_auth:             # asked before each replay, with the client's headers: 2xx = replay
      url: ""                # "" = nobody is asked
      timeout: 5s
    replay_header: X-Idempotent-Replay    # on replays, with the value true; "" = none
    release_statuses: [401, 421, 425, 429] # mean "not processed": the key is free again; also classes: 5xx
    release_redirects: []    # so does a redirect to these paths, such as [/login]; read docs/rules.md before
    unknown_statuses: [502, 503, 504]     # a gateway's, which may hide that the request ran: see on_unknown_outcome;
                             # [] = recorded like others
    drop_response_headers: []             # delivered, but not recorded, such as [Set-Cookie]
    docs_url: ""                          # linked from the proxy's own responses
    cors:                    # for pages of other origins, instead of the service's own CORS headers
      origins: []            # such as [https://shop.example]; [] = the service's headers pass
      credentials: false     # true: these pages may send cookies
    expose_expiry: false     # true: Idempotency-Expires, and when a replayed response was first given
    errors:
      format: problem        # RFC 9457 | simple: {"error": …, "code": …}
      codes: {}              # other codes, such as {key_reuse: IDEMPOTENCY_CONFLICT}
    max_request_body: 1MiB   # larger = 413
    max_response_body: 1MiB  # larger is delivered, but can't be replayed
    event_ids: false         # true: numbers events of text/event-stream, so that a retry gets only what was missed

    # While the first request with the key runs
    # response_timeout: 10m  # overrides upstream.response_timeout
    in_flight: reject        # 409 | wait: for its response, which is then replayed
    wait_timeout: 10s        # with wait; over, or the proxy stops = 409

    # When things go wrong
    on_unknown_outcome: hold # 409 until ttl ends or an operator frees the key | release: the next client executes again
    on_store_failure: reject # 503 | pass-through: forward it unguarded
