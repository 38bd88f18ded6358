{{- with .Values.metrics.rules -}}
{{- if .enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "idemproxy.fullname" $ }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "idemproxy.labels" $ | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- $rules := $.Files.Get "files/rules.yaml" }}
  {{- with .runbookURL }}
  {{- $rules = regexReplaceAllLiteral "runbook.*troubleshooting.md" $rules (print "runbook_url: " .) }}
  {{- end }}
  {{- $rules | fromYaml | toYaml | nindent 2 }}
{{- end }}
{{- end }}
