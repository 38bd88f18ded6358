# Default configuration; mount your own file over it. Like `idemproxy serve --upstream URL`, it
# guards every POST, PUT, PATCH and DELETE request that has a key.
upstream:
  url: "${IDEMPROXY_UPSTREAM_URL:-}" # docker run -e IDEMPROXY_UPSTREAM_URL=http://…
# This file fails `validate --strict` until you choose a store and how to identify your clients.
routes:
  - name: default
    path: /
    missing_header: pass-through
