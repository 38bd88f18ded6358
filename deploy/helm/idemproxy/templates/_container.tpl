{{/* The proxy's container in both modes, before podSpec is merged. */}}
{{- define "idemproxy.container" -}}
name: idemproxy
image: {{ include "idemproxy.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- if include "idemproxy.native" . }}
restartPolicy: Always
lifecycle: # SIGTERM only arrives after the application exits, so start draining earlier
  preStop:
    exec: {command: [/idemproxy, drain]}
{{- end }}
args:
  - serve
env:
  - name: IDEMPROXY_CONFIG # not a flag, so that `kubectl exec … /idemproxy keys` reads the same file
    value: /etc/idemproxy/config/idemproxy.yaml
  - name: POD_NAME
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  {{- if .Values.existingConfigMap }}
  - name: CHART_DRAIN_DELAY # only a default; IDEMPROXY_SERVER_DRAIN_DELAY would override the file
    value: {{ (include "idemproxy.config" . | fromYaml).server.drain_delay | quote }}
  {{- end }}
ports:
  - name: idem-http
    containerPort: {{ include "idemproxy.port" (list . "server" ":8080") }}
    protocol: TCP
  - name: idem-admin
    containerPort: {{ include "idemproxy.port" (list . "admin" ":9090") }}
    protocol: TCP
startupProbe:
  httpGet: {path: /startupz, port: idem-admin}
  periodSeconds: 1
  failureThreshold: 60
livenessProbe: # independent of the store's health
  httpGet: {path: /livez, port: idem-admin}
  periodSeconds: 10
  failureThreshold: 3
readinessProbe: # by default, waits for the store only at startup
  httpGet: {path: /readyz, port: idem-admin}
  periodSeconds: 2
  failureThreshold: 2
resources:
  {{- toYaml .Values.resources | nindent 2 }}
securityContext:
  {{- toYaml .Values.securityContext | nindent 2 }}
volumeMounts:
  - name: idemproxy-config
    mountPath: /etc/idemproxy/config
    readOnly: true
  {{- if .Values.existingSecret }}
  - name: idemproxy-secrets
    mountPath: /etc/idemproxy/secrets
    readOnly: true
  {{- end }}
  {{- if (.Values.redis).enabled }}
  - name: idemproxy-redis
    mountPath: /etc/idemproxy/redis
    readOnly: true
  {{- end }}
  {{- if eq (include "idemproxy.store" .) "file" }}
  - name: idemproxy-data
    mountPath: /var/lib/idemproxy
  {{- end }}
{{- end -}}

{{/* The container's volumes, except for the StatefulSet's volume claim. */}}
{{- define "idemproxy.volumes" -}}
- name: idemproxy-config
  configMap:
    name: {{ include "idemproxy.configMapName" . | quote }}
{{- if .Values.existingSecret }}
- name: idemproxy-secrets
  secret:
    secretName: {{ .Values.existingSecret | quote }}
    defaultMode: {{ ternary "0444" "0440" (eq .Values.mode "sidecar") }} # an application's pod may have no fsGroup
{{- end }}
{{- if (.Values.redis).enabled }}
- name: idemproxy-redis
  secret:
    secretName: {{ include "idemproxy.redis.secretName" . | quote }}
    items: [{key: redis-password, path: redis-password}]
{{- end }}
{{- if eq (include "idemproxy.store" .) "file" }}
{{- if .Values.persistence.existingClaim }}
- name: idemproxy-data
  persistentVolumeClaim:
    claimName: {{ .Values.persistence.existingClaim | quote }}
{{- else if eq .Values.mode "sidecar" }}
- name: idemproxy-data
  emptyDir: {}
{{- end }}
{{- end }}
{{- end -}}
