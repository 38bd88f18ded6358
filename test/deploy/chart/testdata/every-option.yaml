nameOverride: keys
commonLabels: {team: payments}
image: {repository: registry.example.com/idemproxy, digest: "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef", pullPolicy: Always}
imagePullSecrets: [{name: registry}]
config:
  server: {listen: ":8443", drain_delay: 1m30s, shutdown_grace: 1500ms, tls: {cert_file: /tls/tls.crt, key_file: /tls/tls.key}}
  store: {redis: {wait_replicas: 1}, encryption: {keys: [{id: k1, key_file: /etc/idemproxy/secrets/k1}]}}
  control: {listen: ":9091", token_file: /etc/idemproxy/secrets/token}
  limits: {max_concurrent: 1000000}
autoscaling: {enabled: true, metrics: [{type: Resource, resource: {name: memory, target: {type: Utilization, averageUtilization: 80}}}], behavior: {scaleDown: {stabilizationWindowSeconds: 300}}}
service: {type: LoadBalancer, port: 443, annotations: {a: b}}
serviceAccount: {name: mine, annotations: {a: b}}
podLabels: {a: b}
podAnnotations: {a: b}
nodeSelector: {kubernetes.io/os: linux}
tolerations: [{key: a, operator: Exists}]
affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, preference: {matchExpressions: [{key: a, operator: Exists}]}}]}}
topologySpreadConstraints: [{maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: DoNotSchedule}]
priorityClassName: high
extraEnv: [{name: OTEL_SERVICE_NAME, value: payments}]
extraVolumes: [{name: tls, secret: {secretName: tls}}]
extraVolumeMounts: [{name: tls, mountPath: /tls, readOnly: true}]
podDisruptionBudget: {enabled: true, maxUnavailable: 25%}
networkPolicy: {enabled: true, from: [{namespaceSelector: {}}], metricsFrom: [{podSelector: {matchLabels: {app: prometheus}}}], egress: [{ports: [{port: 6379}]}]}
metrics: {monitor: {enabled: true, labels: {release: prometheus}, interval: 15s}, rules: {enabled: true, labels: {release: prometheus}, runbookURL: "https://wiki.example.com/operations"}, dashboard: {enabled: true}}
