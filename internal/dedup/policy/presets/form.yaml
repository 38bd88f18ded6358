# Identical submissions from one client are duplicates for 30 seconds.
methods: [POST]
header_name: []
missing_header: derive
key_from: [{fingerprint: 30s}]
fingerprint:
  enabled: true
  parts: [method, path, query, body]
  # Next.js, htmx, and Laravel use these to select an action, or to validate without submitting.
  headers: [Next-Action, HX-Trigger, HX-Trigger-Name, Precognition, Precognition-Validate-Only]

# Fingerprint keys never apply to anonymous clients, so their requests pass through.
identity: {on_missing: anonymous}

# The browser shows the response to the last click.
in_flight: wait
in_flight_wait: 60s
record_response: full
max_request_body: 10MiB
