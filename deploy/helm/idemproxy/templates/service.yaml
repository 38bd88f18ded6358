{{- if eq .Values.mode "standalone" -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "idemproxy.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "idemproxy.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- $port := dict "name" "http" "port" .Values.service.port "targetPort" "idem-http" "protocol" "TCP" }}
  {{- $spec := dict "type" .Values.service.type "selector" (include "idemproxy.selectorLabels" . | fromYaml) "ports" (list $port) }}
  {{- include "idemproxy.merge" (list $spec (deepCopy .Values.serviceSpec)) }}
  {{- toYaml $spec | nindent 2 }}
---
# Metrics and probes have a separate Service, so that exposing the client Service doesn't expose
# them.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "idemproxy.fullname" . }}-admin
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "idemproxy.labels" . | nindent 4 }}
    app.kubernetes.io/component: admin
spec:
  clusterIP: None
  publishNotReadyAddresses: true # keep scraping pods that can't reach the store
  selector:
    {{- include "idemproxy.selectorLabels" . | nindent 4 }}
  ports:
    - name: admin
      port: {{ include "idemproxy.port" (list . "admin" ":9090") }}
      targetPort: idem-admin
      protocol: TCP
{{- end }}
