# Guards the shop's checkout page. docs/guides/legacy.md explains how to adapt this file.

server:
  outage_timeout: 15s           # how long a restart of the shop may take; requests wait meanwhile
  shutdown_grace: 155s          # must exceed response_timeout, so that orders complete and are recorded

upstream:
  url: http://shop:80
  health_path: /index.php       # a fast page that needs the database; new keys wait while it fails
  keep_alive: false             # legacy servers may drop requests on keep-alive connections, or block on them
  response_timeout: 150s        # must exceed PHP's max_execution_time and the payment provider's latency

store:
  type: redis
  key_prefix: "shop:production:"
  redis: {url: "redis://idemproxy-redis:6379/0"}

defaults:
  missing_header: derive
  # A browser shows the response to the last click, so a duplicate must wait for the first response.
  in_flight: wait
  in_flight_wait: 50s             # shorter than nginx's proxy_read_timeout
  replay_header: ""
  max_request_body: 16MiB       # matches post_max_size
  fingerprint:
    # The session cookie distinguishes identical orders from different customers. List only your
    # session cookie: analytics cookies change between clicks.
    cookies: [PHPSESSID]
    # Ignore the click coordinates of image buttons. Remove this for image maps, where they matter.
    ignore: [x, y, "*.x", "*.y"]

routes:
  # If the same session resubmits the same form within 15 seconds of the response, it is a double
  # click. After that, it is a new order. The shop accepts both /?route=… and /index.php?route=….
  - name: checkout
    methods: [POST]
    path: /
    query: {route: checkout/confirm}
    key_from: [{fingerprint: 15s}]
