# A catch-all page may answer any other method with 200, which would record the event as handled.
methods: [POST]

# The event ID from the route's key_from is the only key. Handshakes have none and pass through.
header_name: []
missing_header: pass-through
scope_by_path: true
ttl: 32d                     # outlasts automatic retries and manual redeliveries

# A redelivery may have a new signature, token, or attempt counter.
identity_header: ""
fingerprint: {enabled: false}
replay_scope_headers: []
replay_auth: {url: ""}

# Only a recorded 2xx keeps the key. Every other delivery is handled again.
release_statuses: [3xx, 4xx, 5xx]
unknown_statuses: []
error_if: []                 # a sender that saw 200 doesn't retry
on_unknown_outcome: release
in_flight: wait
in_flight_status: 503        # some senders do not retry a 409

# A replay bypasses the service's signature check, and the URL often contains a secret.
record_response: status
redact_path: true
max_request_body: 10MiB
