# Two parts of an Envoy configuration for a proxy on the same host. They follow Envoy's documentation,
# and we have not run them. See docs/guides/reverse-proxies.md.
#
# For WebSockets, add `upgrade_configs: [{upgrade_type: websocket}]` to the HTTP connection manager.

# The route, for your virtual host.
match: {prefix: /}
route:
  cluster: idemproxy
  timeout: 0s          # the default, 15s, would interrupt slow requests and streams
  idle_timeout: 310s   # longer than response_timeout
  retry_policy: {retry_on: connect-failure}
---
# The cluster, with a shorter idle timeout than Envoy's default.
name: idemproxy
type: STATIC
load_assignment:
  cluster_name: idemproxy
  endpoints:
    - lb_endpoints:
        - endpoint:
            address:
              socket_address: {address: 127.0.0.1, port_value: 8080}
typed_extension_protocol_options:
  envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
    "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
    common_http_protocol_options: {idle_timeout: 60s}
    explicit_http_config: {http_protocol_options: {}}   # for gRPC: http2_protocol_options
