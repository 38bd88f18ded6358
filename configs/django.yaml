# yaml-language-server: $schema=../internal/config/schema.json
# Protects the forms of a Django application against double submits. Replace the paths
# with those of your forms. docs/guides/forms.md explains the settings and their limits.
#
#   UPSTREAM_URL  the application

upstream:
  url: ${UPSTREAM_URL:-http://127.0.0.1:8000}
  health_path: /health/ # add a view that queries the database; new keys wait while it fails

store:
  type: file
  file: {path: idemproxy.db}

routes:
  - name: orders
    path: /orders/new/{$}                        # {$} excludes the paths below this one
    preset: form
    identity:
      from: [{cookie: csrftoken}]                # not sessionid, which a submission may create
    fingerprint:
      ignore: [csrfmiddlewaretoken]              # differs each time the form is rendered
    release_statuses: [401, 403, 421, 425, 429]  # 403: invalid CSRF token
