# yaml-language-server: $schema=../internal/config/schema.json
# Protects the forms of a Laravel application against double submits. Replace the paths
# with those of your forms. docs/guides/forms.md explains the settings and their limits.
#
#   UPSTREAM_URL  the application

upstream:
  url: ${UPSTREAM_URL:-http://127.0.0.1:8000}
  health_path: /up # new keys wait while it fails; check the database in a DiagnosingHealth listener

store:
  type: file
  file: {path: idemproxy.db}

routes:
  # Laravel's cookies change with every response, but the CSRF token lasts for the session.
  - name: orders
    path: /orders
    preset: form
    identity:
      from: [{form: _token}, {header: X-CSRF-TOKEN}, {header: X-XSRF-TOKEN}]
