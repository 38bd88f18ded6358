# Alerts for idemproxy. Load it by rule_files of Prometheus. The chart makes a PrometheusRule of it (metrics.rules).
# Each alert says what happened, then what clients get, then what to do first; `runbook` is the page of this repository
# with the rest. To make links of these, put in the address where your people read that page:
#   sed -i 's|runbook: docs/operations.md|runbook_url: https://wiki.example.com/idemproxy/operations.md|' rules.yaml
# The thresholds are for a service that is used all day; make them yours.
groups:
  - name: idemproxy
    rules:
      - alert: IdemproxyNoInstances
        expr: group by (job) (last_over_time(idemproxy_build_info[1d])) unless group by (job) (idemproxy_build_info)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'No instance of {{ $labels.job }} is left.'
          description: >-
            Clients get no response, or a 502 or 503 of the load balancer. First look why the last one ended: its log has the reason in
            its last lines, such as a refused configuration.
          runbook: docs/operations.md#an-instance-is-gone

      - alert: IdemproxyInstanceDown
        expr: up == 0 and on (job, instance) last_over_time(idemproxy_build_info[1d])
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} does not respond to Prometheus.'
          description: >-
            Other instances serve its clients; requests that it had running may have an unknown outcome. First look whether its process
            runs, and at the last lines of its log.
          runbook: docs/operations.md#an-instance-is-gone

      - alert: IdemproxyNotReady
        expr: idemproxy_not_ready == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} is not ready: it is waiting for the store, or draining.'
          description: >-
            Load balancers send it no requests; if no instance is ready, clients get a 502 or 503. First read the reason in
            its /readyz response.
          runbook: docs/operations.md#an-instance-is-not-ready

      - alert: IdemproxyUnknownOutcome
        expr: sum by (job, route, cause) (increase(idemproxy_unknown_outcomes_total[15m])) > 0
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: 'Requests of route {{ $labels.route }} may have been executed, and nobody has a response ({{ $labels.cause }}).'
          description: >-
            Clients that retry get 409 outcome_unknown until somebody settles it. First list the keys,
            `idemproxy keys list --state unknown --route {{ $labels.route }}`, and ask the service what it did; then settle each with
            `idemproxy keys resolve --hash KEY_HASH`, and `--not-executed` or `--as 201 --body-file FILE`.
          runbook: docs/operations.md#an-outcome-is-unknown

      - alert: IdemproxyManyUnknownOutcomes
        expr: |
          sum by (job, route) (rate(idemproxy_unknown_outcomes_total[5m]))
            > 0.01 * sum by (job, route) (rate(idemproxy_requests_total{outcome!="passed_through"}[5m]))
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'More than 1 % of the guarded requests of route {{ $labels.route }} have an unknown outcome.'
          description: >-
            Clients get an error, and 409 outcome_unknown when they retry. First look at the label cause of IdemproxyUnknownOutcome:
            timeout, reset, connection and body are the service, gateway is what stands before it, store is the store.
          runbook: docs/operations.md#an-outcome-is-unknown

      - alert: IdemproxyHeldKeyRetries
        expr: sum by (job, route) (increase(idemproxy_conflicts_total{reason="outcome_unknown"}[15m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Clients of route {{ $labels.route }} retry requests whose outcome is unknown.'
          description: >-
            These clients get 409 outcome_unknown until somebody settles it. First list the keys,
            `idemproxy keys list --state unknown --route {{ $labels.route }}`, and ask the service what it did; then settle each with
            `idemproxy keys resolve --hash KEY_HASH`, and `--not-executed` or `--as 201 --body-file FILE`.
          runbook: docs/operations.md#an-outcome-is-unknown

      - alert: IdemproxyUnrecorded
        expr: sum by (job, instance) (idemproxy_unrecorded) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has {{ $value }} responses in memory that the store has not taken.'
          description: >-
            Their clients have them; if the instance stops now, retries get 409 outcome_unknown. First keep it running, and repair the
            store.
          runbook: docs/operations.md#responses-wait-for-the-store

      - alert: IdemproxyStuckKeys
        expr: sum by (job, route) (increase(idemproxy_stuck_keys_total[15m])) > 0
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: 'The store hung, and may have claimed keys of route {{ $labels.route }} for requests that were never sent.'
          description: >-
            Clients that retry them may get 409 although nothing was executed. First take their key_hash from the log ("key_stuck":true),
            and free each with `idemproxy keys resolve --hash KEY_HASH --not-executed`.
          runbook: docs/operations.md#keys-are-stuck

      - alert: IdemproxyStoreDown
        expr: |
          sum by (job, instance) (rate(idemproxy_store_failures_total{op="claim"}[2m]))
            > 0.5 * sum by (job, instance) (rate(idemproxy_store_duration_seconds_count{op="claim"}[2m]))
            or max by (job, instance) (idemproxy_store_unavailable) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} can claim no keys: the store is down, slow, full or unsafe.'
          description: >-
            Clients get 503 store_unavailable; routes with on_store_failure: pass-through forward their requests WITHOUT a guard. First
            repair the store, and don't restart the proxy: it goes on by itself.
          runbook: docs/operations.md#the-store-is-down

      - alert: IdemproxyStoreFailures
        expr: |
          sum by (job, op) (increase(idemproxy_store_failures_total{op=~"claim|renew|complete|release|shared"}[10m]))
            > 0.01 * sum by (job, op) (increase(idemproxy_store_duration_seconds_count{op=~"claim|renew|complete|release|shared"}[10m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'More than 1 % of the store operations {{ $labels.op }} fail.'
          description: >-
            Where claim fails, clients get 503 store_unavailable; where others do, retries may get 409 outcome_unknown. First look at the
            store's memory, disk, connections and failovers.
          runbook: docs/operations.md#the-store-is-down

      - alert: IdemproxyStoreEvictions
        expr: max by (job) (increase(idemproxy_store_evicted_keys_total[15m])) > 0
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: 'Redis has evicted {{ $value | humanize }} keys in 15 minutes.'
          description: >-
            Clients that retry a request whose key was among them have it EXECUTED AGAIN. First set maxmemory-policy noeviction, then give
            Redis more memory.
          runbook: docs/operations.md#redis-evicts-keys

      - alert: IdemproxyStoreSlow
        expr: |
          histogram_quantile(0.99, sum by (job, op, le) (rate(idemproxy_store_duration_seconds_bucket{op=~"claim|complete"}[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'One in a hundred store operations {{ $labels.op }} takes longer than 250 ms.'
          description: >-
            Clients wait that much longer, and get 503 store_unavailable from store.timeout on (500 ms unless set). First look at the
            store's load, its disk and the network between.
          runbook: docs/operations.md#the-store-is-slow

      - alert: IdemproxyManyConflicts
        expr: |
          sum by (job, route, reason) (rate(idemproxy_conflicts_total{reason!="outcome_unknown"}[15m]))
            / ignoring (reason) group_left sum by (job, route) (rate(idemproxy_requests_total[15m])) > 0.05
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'More than 5 % of the requests of route {{ $labels.route }} are refused with {{ $labels.reason }}.'
          description: >-
            Clients get 409 or 422. First find the client in the access log by route and code. in_progress: it retries before the service
            has responded. key_reuse: it uses one key for different requests. replay_scope: it changes its credentials between two tries.
            response_not_stored: the request was executed, and its response was larger than max_response_body, or found no room in memory
            or in the store, or was an event stream that went on too long after its client had left.
          runbook: docs/operations.md#many-conflicts

      - alert: IdemproxyLeaseLost
        expr: sum by (job, route) (increase(idemproxy_lost_leases_total[15m])) > 0
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: 'An instance was paused, or cut off from the store, while it ran a request of route {{ $labels.route }}.'
          description: >-
            Clients that retried meanwhile got 409 outcome_unknown; under on_unknown_outcome: release their request was EXECUTED AGAIN.
            First look for pauses (CPU limits, swap, stopped processes) and for failures of the store.
          runbook: docs/operations.md#a-lease-was-lost

      - alert: IdemproxyBuffersFilling
        expr: idemproxy_buffered_bytes > 0.8 * idemproxy_max_buffered_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} holds {{ $value | humanize1024 }}B of bodies in memory.'
          description: >-
            At limits.max_buffered_bytes clients get 503 overloaded. First look whether the service or the store is slow; if not, add
            replicas or memory.
          runbook: docs/operations.md#buffers-are-full

      - alert: IdemproxyOverloaded
        expr: sum by (job, instance, route) (rate(idemproxy_rejects_total{reason="overloaded"}[5m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} is past limits.max_concurrent or limits.max_buffered_bytes.'
          description: >-
            Clients of route {{ $labels.route }} get 503 overloaded, and can retry: nothing was executed. First look whether the service
            or the store is slow; if not, add replicas or raise the limits.
          runbook: docs/operations.md#buffers-are-full

      - alert: IdemproxyWaitQueueFull
        expr: sum by (job, route) (rate(idemproxy_waits_total{result="queue_full"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'More requests of route {{ $labels.route }} want to wait for another than there is room for.'
          description: >-
            The other clients get 409 in_progress at once, and can retry. First look whether the service is slow, or one client sends one
            key many times: the access log has its key_hash again and again.
          runbook: docs/operations.md#too-many-wait

      - alert: IdemproxyReloadRejected
        expr: increase(idemproxy_config_reloads_total{result="rejected"}[15m]) > 0
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has refused its new configuration.'
          description: >-
            Clients notice nothing: the old rules stay in force until a restart, which would fail. First run `idemproxy validate FILE`: it
            says every fault with its place, as the log does.
          runbook: docs/operations.md#a-reload-is-refused

      - alert: IdemproxyReplayAuthUnavailable
        expr: sum by (job, route) (rate(idemproxy_replay_auths_total{result="unavailable"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'replay_auth of route {{ $labels.route }} does not respond.'
          description: >-
            Clients that retry get 503 replay_auth_unavailable; first requests are executed as ever. First look at the service at
            replay_auth.url, and whether it responds within replay_auth.timeout.
          runbook: docs/operations.md#tokens-or-replays-cant-be-checked

      - alert: IdemproxyJWKSFetchFailing
        expr: |
          increase(idemproxy_jwks_fetches_total{result="failure"}[15m]) > 0
            unless ignoring (result) increase(idemproxy_jwks_fetches_total{result="success"}[15m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has not got the keys of tokens for 15 minutes.'
          description: >-
            Clients notice nothing until these keys change or the proxy restarts; then they get 503 identity_unavailable. First look
            whether identity.jwt.jwks_url can be reached from there, over TLS and without a redirect.
          runbook: docs/operations.md#tokens-or-replays-cant-be-checked

      - alert: IdemproxyIdentityUnavailable
        expr: sum by (job, route) (rate(idemproxy_rejects_total{reason="identity_unavailable"}[5m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'There are no keys to verify the tokens of route {{ $labels.route }} with, or not the one that they name.'
          description: >-
            Clients get 503 identity_unavailable, and nothing is sent to the service. First look at identity.jwt.jwks_url or jwks_file,
            and whether the issuer has changed its keys.
          runbook: docs/operations.md#tokens-or-replays-cant-be-checked

      - alert: IdemproxyRecordsUnreadable
        expr: sum by (job, route) (increase(idemproxy_rejects_total{reason="record_unreadable"}[10m])) > 0
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: 'The store has records of route {{ $labels.route }} that can not be read.'
          description: >-
            Clients that retry get 503 record_unreadable, and nothing is executed twice. First look whether all replicas have the same
            store.encryption.keys and the same version.
          runbook: docs/operations.md#records-cant-be-read
