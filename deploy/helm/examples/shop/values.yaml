replicas: 2
# The application. This example uses the sample API of `idemproxy demo`.
image: {repository: idemproxy, tag: 0.1.0, pullPolicy: IfNotPresent}
args: [demo, --api=127.0.0.1:3000]
# An optional Job that calls another service through its own sidecar, which makes its requests safe
# to retry. Empty args disable the Job.
job: {args: []}

idemproxy:
  mode: sidecar
  existingSecret: shop-idemproxy # must have the key redis-url
  config:
    upstream: {url: http://127.0.0.1:3000}
    routes:
      - {name: payments, path: /payments, methods: [POST]}
