{{/* The pod spec with podSpec merged over it. In sidecar mode, it has only the container and its volumes. */}}
{{- define "idemproxy.podSpec" -}}
{{- $pod := dict "containers" (list (include "idemproxy.container" . | fromYaml)) "volumes" (include "idemproxy.volumes" . | fromYamlArray) -}}
{{- if eq .Values.mode "standalone" -}}
{{- $pod = merge $pod (include "idemproxy.standalone" . | fromYaml) -}}
{{- end -}}
{{- with .Values -}}
{{- $container := dict "name" "idemproxy" "env" (default list .extraEnv) "volumeMounts" (default list .extraVolumeMounts) -}}
{{- include "idemproxy.merge" (list $pod (dict "containers" (list $container) "volumes" (default list .extraVolumes) | deepCopy)) -}}
{{- include "idemproxy.merge" (list $pod (default dict .podSpec | deepCopy)) -}}
{{- end -}}
{{- toYaml $pod -}}
{{- end -}}

{{/* The pod fields of standalone mode, other than containers and volumes. */}}
{{- define "idemproxy.standalone" -}}
serviceAccountName: {{ include "idemproxy.serviceAccountName" . | quote }}
automountServiceAccountToken: false
enableServiceLinks: false
terminationGracePeriodSeconds: {{ include "idemproxy.terminationGracePeriodSeconds" . }}
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $field := list "imagePullSecrets" "priorityClassName" "nodeSelector" "tolerations" "affinity" }}
{{- with get $.Values $field }}
{{ dict $field . | toYaml }}
{{- end }}
{{- end }}
{{- with .Values.topologySpreadConstraints }}
{{- $selector := dict "labelSelector" (dict "matchLabels" (include "idemproxy.selectorLabels" $ | fromYaml)) }}
topologySpreadConstraints:
  {{- range . }}
  - {{ toYaml (merge (deepCopy .) $selector) | nindent 4 | trim }}
  {{- end }}
{{- end }}
{{- end -}}
