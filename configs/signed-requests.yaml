# yaml-language-server: $schema=../internal/config/schema.json
# Replays requests that are signed anew for each attempt, as with AWS Signature Version 4 or OAuth 1.
# By default, such a retry is rejected, although it is not executed again. Use the route that matches
# the position of your clients' signature.
#
# The proxy doesn't verify these signatures, and a replay never reaches your service. Anyone who knows
# the key and the request can get the response, so this file fails `validate --strict`. Use random keys,
# or verify signatures in a gateway that identifies the client (docs/guides/identity.md).
# Never use the signature as the identity, because it changes between attempts.
upstream:
  url: http://127.0.0.1:3000
  health_path: /health
store:
  type: file
  file: {path: idemproxy.db}
routes:
  # The signature is in Authorization. Without this setting, a retry gets 409 replay_scope.
  - name: header
    path: /header
    replay_scope_headers: []

  # The signature is in form fields. Without this setting, a retry gets 422 key_reuse.
  - name: form
    path: /form
    fingerprint: {ignore: [oauth_nonce, oauth_timestamp, oauth_signature]}

  # The signature is in the query string. Without this setting, a retry gets 422 key_reuse. With it,
  # the whole query is ignored.
  - name: query
    path: /query
    fingerprint: {parts: [method, path, body]}
