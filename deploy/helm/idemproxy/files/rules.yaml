# Prometheus alerts for idemproxy. Load this file with rule_files, or let the Helm chart create a PrometheusRule (metrics.rules).
# Each alert describes the problem, its impact on clients, and the first step. `runbook` is the page in this repository
# with the full procedure. To turn these into links, substitute the URL at which you host that page:
#   sed -i 's|runbook: docs/operations/troubleshooting.md|runbook_url: https://wiki.example.com/idemproxy/operations.md|' rules.yaml
# The thresholds assume steady traffic; tune them for your service.
groups:
  - name: idemproxy
    rules:
      - alert: IdemproxyNoInstances
        expr: group by (job) (last_over_time(idemproxy_build_info[1d])) unless group by (job) (idemproxy_build_info)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'No instance of {{ $labels.job }} is running.'
          description: >-
            Clients get no response, or a 502 or 503 from the load balancer. First check the end of the last instance's log for the reason
            it exited, such as an invalid configuration.
          runbook: docs/operations/troubleshooting.md#an-instance-is-down

      - alert: IdemproxyInstanceDown
        expr: up == 0 and on (job, instance) last_over_time(idemproxy_build_info[1d])
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'Prometheus cannot scrape {{ $labels.instance }}.'
          description: >-
            Other instances serve its clients, but its in-flight requests may have an unknown outcome. First check that the process is
            running, and read the end of its log.
          runbook: docs/operations/troubleshooting.md#an-instance-is-down

      - alert: IdemproxyNotReady
        expr: idemproxy_not_ready == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} is not ready: it is draining or waiting for the store.'
          description: >-
            Load balancers send it no traffic. If no instance is ready, clients get a 502 or 503. First read the reason in its /readyz
            response.
          runbook: docs/operations/troubleshooting.md#an-instance-is-not-ready

      - alert: IdemproxyUnknownOutcome
        expr: sum by (job, route, cause) (increase(idemproxy_unknown_outcomes_total[15m])) > 0
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: 'Requests on route {{ $labels.route }} may have been executed but have no recorded response ({{ $labels.cause }}).'
          description: >-
            Clients that retry get 409 outcome_unknown until the key is resolved. First list the keys with `idemproxy keys list --state
            unknown --route {{ $labels.route }}` and check whether the upstream executed them. Then resolve each with `idemproxy keys
            resolve --hash KEY_HASH` and either `--not-executed` or `--as 201 --body-file FILE`.
          runbook: docs/operations/troubleshooting.md#an-outcome-is-unknown

      - alert: IdemproxyManyUnknownOutcomes
        expr: |
          sum by (job, route) (rate(idemproxy_unknown_outcomes_total[5m]))
            > 0.01 * sum by (job, route) (rate(idemproxy_requests_total{outcome!="passed_through"}[5m]))
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'More than 1% of guarded requests on route {{ $labels.route }} have an unknown outcome.'
          description: >-
            Clients get an error, and then 409 outcome_unknown when they retry. First check the cause label of IdemproxyUnknownOutcome:
            timeout, reset, connection and body point to the upstream, gateway to a gateway in front of it, and store to the store.
          runbook: docs/operations/troubleshooting.md#an-outcome-is-unknown

      - alert: IdemproxyHeldKeyRetries
        expr: sum by (job, route) (increase(idemproxy_conflicts_total{reason="outcome_unknown"}[15m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Clients of route {{ $labels.route }} are retrying requests with an unknown outcome.'
          description: >-
            These clients get 409 outcome_unknown until the key is resolved. First list the keys with `idemproxy keys list --state unknown
            --route {{ $labels.route }}` and check whether the upstream executed them. Then resolve each with `idemproxy keys resolve --hash
            KEY_HASH` and either `--not-executed` or `--as 201 --body-file FILE`.
          runbook: docs/operations/troubleshooting.md#an-outcome-is-unknown

      - alert: IdemproxyUnresolvedKeys
        expr: |
          max by (job, route) (idemproxy_unresolved_keys)
            and max by (job, route) (idemproxy_oldest_unresolved_key_age_seconds) > 900
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Route {{ $labels.route }} has {{ $value }} unresolved keys, the oldest for more than 15 minutes.'
          description: >-
            Clients that retry get 409 outcome_unknown, and once a key expires, its retry is executed. First list the keys with `idemproxy
            keys list --state unknown` and check whether the upstream executed them.
          runbook: docs/operations/troubleshooting.md#keys-remain-unresolved

      - alert: IdemproxyUnresolvedScanStale
        expr: time() - max by (job) (idemproxy_unresolved_scan_timestamp_seconds) > 1800
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'The count of unresolved keys of {{ $labels.job }} is missing or out of date.'
          description: >-
            Clients are not affected, but IdemproxyUnresolvedKeys cannot be relied on. First check that `idemproxy keys list --state
            unknown` can scan the store.
          runbook: docs/operations/troubleshooting.md#the-count-of-unresolved-keys-is-stale

      - alert: IdemproxyRecoveryFailing
        expr: |
          sum by (job, route) (increase(idemproxy_lookup_checks_total{result="failing"}[15m])) > 0
            or sum by (job, route) (increase(idemproxy_missing_operation_ids_total[10m])) > 0
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: 'Route {{ $labels.route }} cannot reconcile or resend unknown outcomes.'
          description: >-
            Clients that retry after an unknown outcome keep getting 409 outcome_unknown. First check what changed in the upstream: either
            the route's lookup keeps missing operations that succeeded, or a successful response lacked Idempotency-Operation.
          runbook: docs/operations/troubleshooting.md#automatic-recovery-fails

      - alert: IdemproxyUnrecorded
        expr: sum by (job, instance) (idemproxy_unrecorded) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} holds {{ $value }} responses in memory that are not yet stored.'
          description: >-
            Clients have received these responses, but if the instance stops now, retries get 409 outcome_unknown. First restore the store,
            and keep the instance running.
          runbook: docs/operations/troubleshooting.md#responses-are-not-yet-recorded

      - alert: IdemproxyStuckKeys
        expr: sum by (job, route) (increase(idemproxy_stuck_keys_total[15m])) > 0
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: 'An unresponsive store may have left keys on route {{ $labels.route }} claimed for requests that were never forwarded.'
          description: >-
            Clients that retry may get 409 although nothing was executed. First find each key_hash in the log ("key_stuck":true), then
            release it with `idemproxy keys resolve --hash KEY_HASH --not-executed`.
          runbook: docs/operations/troubleshooting.md#keys-are-stuck

      - alert: IdemproxyStoreDown
        expr: |
          sum by (job, instance) (rate(idemproxy_store_failures_total{op="claim"}[2m]))
            > 0.5 * sum by (job, instance) (rate(idemproxy_store_duration_seconds_count{op="claim"}[2m]))
            or max by (job, instance) (idemproxy_store_unavailable) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} cannot claim keys: the store is down, slow, full or unsafe.'
          description: >-
            Clients get 503 store_unavailable, and routes with on_store_failure: pass-through forward requests UNGUARDED. First restore the
            store. Do not restart the proxy; it recovers automatically.
          runbook: docs/operations/troubleshooting.md#the-store-is-down

      - alert: IdemproxyStoreFailures
        expr: |
          sum by (job, op) (increase(idemproxy_store_failures_total{op=~"claim|renew|complete|release|shared"}[10m]))
            > 0.01 * sum by (job, op) (increase(idemproxy_store_duration_seconds_count{op=~"claim|renew|complete|release|shared"}[10m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'More than 1% of store {{ $labels.op }} operations are failing.'
          description: >-
            If claim fails, clients get 503 store_unavailable. If other operations fail, retries may get 409 outcome_unknown. First check
            the store's memory, disk, connections and recent failovers.
          runbook: docs/operations/troubleshooting.md#the-store-is-down

      - alert: IdemproxyStoreEvictions
        expr: max by (job) (increase(idemproxy_store_evicted_keys_total[15m])) > 0
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: 'Redis evicted {{ $value | humanize }} keys in the last 15 minutes.'
          description: >-
            If clients retry a request whose key was evicted, it is EXECUTED AGAIN. First set maxmemory-policy to noeviction, then give
            Redis more memory.
          runbook: docs/operations/troubleshooting.md#redis-evicts-keys

      - alert: IdemproxyStoreDataLoss
        expr: max by (job) (increase(idemproxy_store_data_loss_total[1h])) > 0
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: 'The store came back empty or older in the last hour.'
          description: >-
            If clients retry a request whose key was lost, it is EXECUTED AGAIN. First check the store for a restart, failover or restore,
            then look for duplicates at the upstream.
          runbook: docs/operations/troubleshooting.md#the-store-lost-data

      - alert: IdemproxyKeySettingsChanged
        expr: max by (job) (idemproxy_key_settings_mismatches) > 0
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: 'The key settings of {{ $value }} routes changed without a new version.'
          description: >-
            If clients retry a request from before the change, it is EXECUTED AGAIN. First find "key settings changed" in the log, then
            roll back. A new version accepts the duplicates and does not prevent them.
          runbook: docs/operations/troubleshooting.md#key-settings-changed

      - alert: IdemproxyStoreFilling
        expr: max by (job, limit) (idemproxy_store_usage_ratio) >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'The store of {{ $labels.job }} has used {{ $value | humanizePercentage }} of its {{ $labels.limit }} limit.'
          description: >-
            Once the store is full, clients get 503 store_unavailable for new keys until old ones expire. First check whether a client is
            flooding a route with keys. If not, raise the limit or shorten the ttl.
          runbook: docs/operations/troubleshooting.md#the-store-is-full

      - alert: IdemproxyStoreSlow
        expr: |
          histogram_quantile(0.99, sum by (job, op, le) (rate(idemproxy_store_duration_seconds_bucket{op=~"claim|complete"}[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The p99 latency of store {{ $labels.op }} operations is above 250 ms.'
          description: >-
            Clients see the added latency, and get 503 store_unavailable if it reaches store.timeout (default 500 ms). First check the
            store's load and disk, and the network path to it.
          runbook: docs/operations/troubleshooting.md#the-store-is-slow

      - alert: IdemproxyManyConflicts
        expr: |
          sum by (job, route, reason) (rate(idemproxy_conflicts_total{reason!="outcome_unknown"}[15m]))
            / ignoring (reason) group_left sum by (job, route) (rate(idemproxy_requests_total[15m])) > 0.05
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'More than 5% of requests on route {{ $labels.route }} are rejected with {{ $labels.reason }}.'
          description: >-
            Clients get 409 or 422. First find the client in the access log by route and code. in_progress: it retries before the upstream
            has responded. key_reuse: it sends the same key for different requests. replay_scope: its credentials changed between attempts.
            response_not_stored: the request was executed, but the response exceeded max_response_body, did not fit in memory or the store,
            or was an SSE stream that ran too long after the client disconnected.
          runbook: docs/operations/troubleshooting.md#many-conflicts

      - alert: IdemproxyLeaseLost
        expr: sum by (job, route) (increase(idemproxy_lost_leases_total[15m])) > 0
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: 'An instance was paused or partitioned from the store while executing a request on route {{ $labels.route }}.'
          description: >-
            Clients that retried during that time got 409 outcome_unknown, or, with on_unknown_outcome: release, their request was EXECUTED
            AGAIN. First check for process pauses (CPU throttling, swapping, stopped processes) and store failures.
          runbook: docs/operations/troubleshooting.md#a-lease-was-lost

      - alert: IdemproxyBuffersFilling
        expr: idemproxy_buffered_bytes > 0.8 * idemproxy_max_buffered_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is buffering {{ $value | humanize1024 }}B of bodies in memory.'
          description: >-
            Clients get 503 overloaded once limits.max_buffered_bytes is reached. First check whether the upstream or the store is slow. If
            not, add instances or memory.
          runbook: docs/operations/troubleshooting.md#the-proxy-is-overloaded

      - alert: IdemproxyOverloaded
        expr: sum by (job, instance, route) (rate(idemproxy_rejects_total{reason="overloaded"}[5m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has reached limits.max_concurrent, limits.max_buffered_bytes, or its client memory limit.'
          description: >-
            Clients of route {{ $labels.route }} get 503 overloaded and can safely retry. First check whether the upstream or the store is
            slow. If not, add instances or memory, or raise the limits.
          runbook: docs/operations/troubleshooting.md#the-proxy-is-overloaded

      - alert: IdemproxyWaitQueueFull
        expr: sum by (job, route) (rate(idemproxy_waits_total{result="queue_full"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Too many requests on route {{ $labels.route }} are waiting for an in-progress request with the same key.'
          description: >-
            Additional clients immediately get 409 in_progress and can retry. First check whether the upstream is slow, or whether one
            client is repeating a key, which shows as a recurring key_hash in the access log.
          runbook: docs/operations/troubleshooting.md#the-wait-queue-is-full

      - alert: IdemproxyReloadRejected
        expr: increase(idemproxy_config_reloads_total{result="rejected"}[15m]) > 0
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} rejected its new configuration.'
          description: >-
            Clients are unaffected because the previous configuration remains active, but a restart would fail. First check the log or run
            `idemproxy validate FILE`; both list every error with its line and column.
          runbook: docs/operations/troubleshooting.md#a-reload-is-rejected

      - alert: IdemproxyReplayAuthUnavailable
        expr: sum by (job, route) (rate(idemproxy_replay_auths_total{result="unavailable"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The replay_auth service for route {{ $labels.route }} is unavailable.'
          description: >-
            Clients that retry get 503 replay_auth_unavailable; new requests are unaffected. First check that the service at replay_auth.url
            is up and responds within replay_auth.timeout.
          runbook: docs/operations/troubleshooting.md#tokens-or-replays-cant-be-checked

      - alert: IdemproxyJWKSFetchFailing
        expr: |
          increase(idemproxy_jwks_fetches_total{result="failure"}[15m]) > 0
            unless ignoring (result) increase(idemproxy_jwks_fetches_total{result="success"}[15m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has been unable to fetch the JWKS for 15 minutes.'
          description: >-
            Clients are unaffected until the signing keys rotate or the proxy restarts, after which they get 503 identity_unavailable. First
            check that the instance can reach identity.jwt.jwks_url over TLS and without a redirect.
          runbook: docs/operations/troubleshooting.md#tokens-or-replays-cant-be-checked

      - alert: IdemproxyIdentityUnavailable
        expr: sum by (job, route) (rate(idemproxy_rejects_total{reason="identity_unavailable"}[5m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'The keys needed to verify tokens on route {{ $labels.route }} are unavailable.'
          description: >-
            Clients get 503 identity_unavailable, and their requests are not forwarded. First check identity.jwt.jwks_url or jwks_file, and
            whether the issuer has rotated its keys.
          runbook: docs/operations/troubleshooting.md#tokens-or-replays-cant-be-checked

      - alert: IdemproxyRecordsUnreadable
        expr: sum by (job, route) (increase(idemproxy_rejects_total{reason="record_unreadable"}[10m])) > 0
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: 'The store contains unreadable records for route {{ $labels.route }}.'
          description: >-
            Clients that retry get 503 record_unreadable; nothing is executed twice. First check that all instances run the same version and
            have the same store.encryption.keys.
          runbook: docs/operations/troubleshooting.md#records-cant-be-read
