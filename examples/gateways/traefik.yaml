# Traefik's dynamic configuration for a proxy on the same host. The default timeouts and headers need
# no changes. See docs/guides/reverse-proxies.md.
http:
  routers:
    api:
      rule: Host(`api.example.com`)
      service: idemproxy
  services:
    idemproxy:
      loadBalancer:
        servers:
          - url: http://127.0.0.1:8080
        healthCheck: {path: /readyz, port: 9090, interval: 2s, timeout: 1s}
