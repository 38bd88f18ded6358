{{- if and (eq .Values.mode "standalone") .Values.httpRoute.enabled -}}
{{- $backends := dict "backendRefs" (list (dict "name" (include "idemproxy.fullname" .) "port" .Values.service.port)) -}}
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: {{ include "idemproxy.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "idemproxy.labels" . | nindent 4 }}
  {{- with .Values.httpRoute.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  parentRefs:
    {{- required "httpRoute.parentRefs: must list a Gateway, such as [{name: public}]" (default "" .Values.httpRoute.parentRefs) | toYaml | nindent 4 }}
  {{- with .Values.httpRoute.hostnames }}
  hostnames:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    {{- range .Values.httpRoute.rules }}
    - {{ ternary . (merge (deepCopy .) $backends) (hasKey . "backendRefs") | toYaml | nindent 6 | trim }}
    {{- end }}
{{- end }}
