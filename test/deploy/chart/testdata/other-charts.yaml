# Settings that the oauth2-proxy, Traefik and linkerd charts have values for, expressed through the
# spec overrides.
image: {registry: registry.example.com, repository: idemproxy, tag: 1.2.3}
podSpec:
  hostAliases: [{ip: 10.0.0.1, hostnames: [redis]}]
  dnsPolicy: None
  dnsConfig: {nameservers: [10.0.0.2]}
  runtimeClassName: gvisor
  shareProcessNamespace: true
  volumes:
    - {name: tmp, emptyDir: {}}
    - {name: idemproxy-secrets, csi: {driver: secrets-store.csi.k8s.io, readOnly: true}}
  initContainers:
    - name: wait-for-redis
      image: redis
      args: [redis-cli, ping]
      securityContext: &restricted {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
  containers:
    - {name: exporter, image: exporter, volumeMounts: [{name: tmp, mountPath: /tmp}], securityContext: *restricted}
    - name: idemproxy
      args: [--log-level=debug]
      env: [{name: POD_NAME, value: mine}, {name: GOMEMLIMIT, value: 100MiB}]
      envFrom: [{configMapRef: {name: env}}]
      lifecycle: {preStop: {sleep: {seconds: 1}}}
      readinessProbe: {failureThreshold: 5}
      volumeMounts: [{name: tmp, mountPath: /tmp}]
deploymentSpec: {revisionHistoryLimit: 3, minReadySeconds: 5, strategy: {rollingUpdate: {maxSurge: 2}}}
service: {type: LoadBalancer}
serviceSpec:
  externalTrafficPolicy: Local
  internalTrafficPolicy: Cluster
  ipFamilyPolicy: SingleStack
  loadBalancerClass: example.com/internal
  loadBalancerSourceRanges: [10.0.0.0/8]
  ports: [{name: http, nodePort: 30080, appProtocol: http}]
ingress:
  enabled: true
  className: nginx
  annotations: {a: b}
  hosts: [{host: shop.example.com}, {paths: [{path: /api, pathType: Exact}]}]
  tls: [{secretName: shop, hosts: [shop.example.com]}]
httpRoute:
  enabled: true
  annotations: {a: b}
  parentRefs: [{name: public, sectionName: https}]
  hostnames: [shop.example.com]
metrics: {monitor: {enabled: true}}
serviceMonitorSpec:
  jobLabel: app.kubernetes.io/instance
  endpoints: [{port: admin, scrapeTimeout: 10s, relabelings: [{action: labeldrop, regex: pod}], metricRelabelings: [{action: drop, sourceLabels: [__name__], regex: go_.*}]}]
extraObjects:
  - apiVersion: v1
    kind: ConfigMap
    metadata: {name: '{{ include "idemproxy.fullname" . }}-more'}
  - |
    apiVersion: v1
    kind: ConfigMap
    metadata: {name: {{ .Release.Name }}-text}
