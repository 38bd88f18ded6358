# The same container as in ../sidecar.yaml, which explains its fields. Don't add comments below:
# Kustomize produces invalid YAML if it merges them into a list in flow style.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: any
spec:
  template:
    spec:
      initContainers:
        - name: idemproxy
          image: idemproxy:0.5.0
          restartPolicy: Always
          args: [serve]
          env:
            - {name: IDEMPROXY_CONFIG, value: /etc/idemproxy/config/idemproxy.yaml}
            - {name: IDEMPROXY_SERVER_LISTEN, value: ":18080"}
            - {name: IDEMPROXY_ADMIN_LISTEN, value: ":19090"}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports:
            - {name: idem-http, containerPort: 18080}
            - {name: idem-admin, containerPort: 19090}
          lifecycle:
            preStop:
              exec: {command: [/idemproxy, drain]}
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
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: idemproxy-config, mountPath: /etc/idemproxy/config, readOnly: true}
            - {name: idemproxy-secrets, mountPath: /etc/idemproxy/secrets, readOnly: true}
      volumes:
        - name: idemproxy-config
          configMap: {name: idemproxy}
        - name: idemproxy-secrets
          secret: {secretName: idemproxy}
