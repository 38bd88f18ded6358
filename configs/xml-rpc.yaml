# yaml-language-server: $schema=../internal/config/schema.json
# Protects an XML-RPC method: WordPress's wp.newPost, whose parameters are the blog, the user, the
# password, and the post. See docs/guides/legacy.md#soap-and-xml-rpc.
#
# XML-RPC reports its faults with the status 200, and WordPress sends an empty 200 if its database
# stops. error_if therefore describes the success, and counts any other response as a failure.
#
# A system.multicall that contains the guarded method gets 400, because a batch has no single key.
#
# Odoo's clients send False for an empty field, which all such calls would share as their key. To
# forward them unguarded instead, end the key's path with /value/string. Do that only if all of your
# clients send <string>, which is optional, because a call without it is then unguarded too.
#
# If your service uses Basic authentication, replace the user's parameter and release_if with the
# identity_header and identity of the guide's SOAP route.
#
#   UPSTREAM_URL  the service

upstream:
  url: ${UPSTREAM_URL:-http://127.0.0.1:3000}
  health_path: /wp-login.php # fails with the database

store:
  type: file
  file: {path: idemproxy.db}

routes:
  - name: new-post
    path: /xmlrpc.php
    missing_header: pass-through # other methods, and posts without a title, are forwarded unguarded
    max_request_body: 10MiB      # for the uploads among them
    reference: {xml: "/methodCall/params/param[4]/value/struct/member[name='post_title']/value"}
    key_from:
      - all:
          - {xml: //methodName, equals: wp.newPost} # at any depth, because WordPress obeys the last one
          - {xml: "/methodCall/params/param[2]"} # the user, so that each has its own keys
          - {xml: "/methodCall/params/param[4]/value/struct/member[name='post_title']/value"}
    error_if: [{body_not_matches: "<params>"}]
    release_if: [{xml: "/methodResponse/fault//member[name='faultCode']/value", equals: 403}] # a wrong password
