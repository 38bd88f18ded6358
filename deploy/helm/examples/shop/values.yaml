# The application. This example uses the sample API of `idemproxy demo`, on loopback so that no
# client can bypass the proxy.
image: {repository: idemproxy, tag: 0.5.0, pullPolicy: IfNotPresent}
args: [demo, --api=127.0.0.1:8080]
env: []
# An optional Job that calls another service through its own sidecar, which makes its requests safe
# to retry. Empty args disable the Job.
job: {args: []}

idemproxy:
  mode: sidecar
  replicaCount: 2 # the Deployment uses this value too
  redis: {enabled: true}
  config:
    server: {listen: ":18080"} # applications often use the defaults, 8080 and 9090
    admin: {listen: ":19090"}
    upstream: {url: http://127.0.0.1:8080, health_path: /health}
    # This example fails `validate --strict` until you choose how to identify your clients.
    routes:
      - {name: payments, path: /payments, methods: [POST]}
