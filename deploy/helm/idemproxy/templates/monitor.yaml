{{- with .Values.metrics.monitor -}}
{{- if .enabled -}}
{{- $sidecar := eq $.Values.mode "sidecar" -}}
{{- $labels := .podSelector -}}
{{- if not $sidecar -}}
{{- $labels = merge (dict "app.kubernetes.io/component" "admin") (include "idemproxy.selectorLabels" $ | fromYaml) -}}
{{- else if not $labels -}}
{{- fail "metrics.monitor.podSelector: required in sidecar mode; set it to the labels of the application's pods" -}}
{{- end -}}
{{- $endpoint := dict "port" (ternary "idem-admin" "admin" $sidecar) "path" "/metrics" "interval" .interval -}}
{{- $spec := dict "selector" (dict "matchLabels" $labels) (ternary "podMetricsEndpoints" "endpoints" $sidecar) (list $endpoint) -}}
{{- include "idemproxy.merge" (list $spec (deepCopy $.Values.serviceMonitorSpec)) -}}
apiVersion: monitoring.coreos.com/v1
kind: {{ ternary "PodMonitor" "ServiceMonitor" $sidecar }}
metadata:
  name: {{ include "idemproxy.fullname" $ }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "idemproxy.labels" $ | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- toYaml $spec | nindent 2 }}
{{- end }}
{{- end }}
