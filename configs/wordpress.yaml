# yaml-language-server: $schema=../internal/config/schema.json
# Protects the forms of a WordPress site against double submits. Replace the paths
# with those of your forms. docs/guides/forms.md explains the settings and their limits.
#
#   UPSTREAM_URL  the application

upstream:
  url: ${UPSTREAM_URL:-http://127.0.0.1:8000}
  health_path: / # answers 500 without the database, and new keys then wait; must be fast, and not served from a page cache

store:
  type: file
  file: {path: idemproxy.db}

routes:
  # A plugin's form. Guests have no cookie and share one nonce, so they pass unguarded.
  - name: orders
    path: /wp-admin/admin-post.php
    query: {action: place_order}
    preset: form
    identity:
      from: [{cookie: "wordpress_logged_in_*"}]

  # An email address is not secret. It is enough here, because the response
  # reveals nothing but the comment that the request itself contains.
  - name: comments
    path: /wp-comments-post.php
    preset: form
    identity:
      from: [{cookie: "wordpress_logged_in_*"}, {form: email}]
