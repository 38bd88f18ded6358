{{- if and (eq .Values.mode "standalone") .Values.ingress.enabled -}}
{{- $backend := dict "service" (dict "name" (include "idemproxy.fullname" .) "port" (dict "name" "http")) -}}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "idemproxy.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "idemproxy.labels" . | nindent 4 }}
  {{- with .Values.ingress.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .Values.ingress.className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  {{- with .Values.ingress.tls }}
  tls:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    {{- range required "ingress.hosts: must list a host, such as [{host: shop.example.com}]" (default "" .Values.ingress.hosts) }}
    - {{ with .host }}host: {{ . | quote }}
      {{ end }}http:
        paths:
          {{- range default (list (dict "path" "/")) .paths }}
          - {{ merge (dict "backend" $backend) . (dict "pathType" "Prefix") | toYaml | nindent 12 | trim }}
          {{- end }}
    {{- end }}
{{- end }}
