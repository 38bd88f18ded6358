# idemproxy as a native sidecar (Kubernetes 1.29 and later) of a Deployment, without Helm:
#
#   kubectl create secret generic shop-idemproxy --from-literal=redis-url=redis://redis:6379/0
#   kubectl apply --filename sidecar.yaml
#
# Replace `shop` with your application. It listens on loopback, and the Service targets the proxy.
# On older clusters, move the proxy from initContainers to containers and omit restartPolicy; note that
# a Job then never completes. Before 1.30, preStop doesn't support sleep, so use exec instead.
apiVersion: v1
kind: ConfigMap
metadata:
  name: shop-idemproxy
data:
  idemproxy.yaml: |
    upstream: {url: http://127.0.0.1:3000}
    store:
      type: redis
      key_prefix: "shop:" # must be unique per upstream on a shared Redis
      redis:
        url_file: /etc/idemproxy/secrets/redis-url
        require_noeviction: true
    routes:
      - {name: payments, path: /payments, methods: [POST]}
---
apiVersion: v1
kind: Service
metadata:
  name: shop
spec:
  selector: {app: shop}
  ports:
    - name: http
      port: 80
      targetPort: idem-http
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  replicas: 2
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60 # the application's shutdown time plus server.shutdown_grace
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: idemproxy
          image: idemproxy:0.1.0
          restartPolicy: Always
          lifecycle: # SIGTERM only arrives after the application exits, so start draining earlier
            preStop:
              exec: {command: [/idemproxy, drain]}
          args: [serve, --config=/etc/idemproxy/config/idemproxy.yaml]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports:
            - {name: idem-http, containerPort: 8080}
            - {name: idem-admin, containerPort: 9090}
          startupProbe:
            httpGet: {path: /startupz, port: idem-admin}
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /livez, port: idem-admin}
          readinessProbe:
            httpGet: {path: /readyz, port: idem-admin}
            periodSeconds: 2
            failureThreshold: 2
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: idemproxy-config, mountPath: /etc/idemproxy/config, readOnly: true}
            - {name: idemproxy-secrets, mountPath: /etc/idemproxy/secrets, readOnly: true}
      containers:
        - name: shop
          image: idemproxy:0.1.0 # the sample API of `idemproxy demo`, in place of your application
          args: [demo, --api=127.0.0.1:3000]
          lifecycle:
            preStop:
              sleep: {seconds: 5} # requests arrive until the Service drops the pod
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        - name: idemproxy-config
          configMap: {name: shop-idemproxy}
        - name: idemproxy-secrets
          secret: {secretName: shop-idemproxy, defaultMode: 0440}
