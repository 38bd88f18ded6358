{{- $proxy := .Subcharts.idemproxy -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace }}
spec:
  replicas: {{ $proxy.Values.replicaCount }}
  strategy:
    {{- if has $proxy.Values.config.store.type (list "memory" "file") }}
    type: Recreate # two pods wouldn't share keys
    {{- else }}
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
    {{- end }}
  selector:
    matchLabels: {app: {{ .Release.Name }}}
  template:
    metadata:
      labels: {app: {{ .Release.Name }}}
      {{- with include "idemproxy.sidecar.annotations" $proxy }}
      annotations:
        {{- . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      # The application's shutdown time plus the proxy's.
      terminationGracePeriodSeconds: {{ add 20 (include "idemproxy.sidecar.terminationGracePeriodSeconds" $proxy) }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      {{- if $proxy.Values.sidecar.native }}
      initContainers:
        {{- include "idemproxy.sidecar" $proxy | nindent 8 }}
      {{- end }}
      containers:
        {{- if not $proxy.Values.sidecar.native }}
        {{- include "idemproxy.sidecar" $proxy | nindent 8 }}
        {{- end }}
        - name: shop
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            {{- toYaml .Values.args | nindent 12 }}
          {{- with .Values.env }}
          env:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports: # the Service targets the name http, so a pod with the sidecar gives that name to the proxy's port
            - {name: http, containerPort: {{ include "idemproxy.sidecar.port" $proxy }}}
            - {name: app, containerPort: 8080}
          readinessProbe: # through the proxy, so that a wrong port stalls the rollout; other probes must use 8080
            httpGet: {path: /payments, port: http}
            periodSeconds: 2
          lifecycle:
            preStop:
              {{- include "idemproxy.sidecar.preStop" $proxy | nindent 14 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        {{- include "idemproxy.sidecar.volumes" $proxy | nindent 8 }}
