# Configuration for idemproxy.service. /usr/share/doc/idemproxy/configs/idemproxy.yaml lists all settings and defaults.
# Apply changes with `systemctl reload idemproxy` (routes, limits, log level) or `systemctl restart idemproxy` (all).
upstream:
  url: http://127.0.0.1:3000 # your service
  connect_timeout: 15s # how long a restart of the service may take; requests wait meanwhile
  health_path: /health # should check your service's database; new keys wait while it fails
store:
  type: file # stored in /var/lib/idemproxy, so keys survive restarts
# This file fails `validate --strict` until you choose how to identify your clients.
routes:
  # Guard every POST, PUT, PATCH and DELETE that has an Idempotency-Key. Other requests pass through.
  - name: default
    path: /
    missing_header: pass-through
