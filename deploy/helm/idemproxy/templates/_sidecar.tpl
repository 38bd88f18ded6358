{{/*
The sidecar container, for an application chart that depends on this chart with mode: sidecar.
A pod can have only one, because the names of the container, ports and volumes would collide.
Pass each template the dependency's context, .Subcharts.idemproxy (or its alias):

  metadata:
    {{- with include "idemproxy.sidecar.annotations" .Subcharts.idemproxy }}
    annotations:
      {{- . | nindent 8 }}
    {{- end }}
  spec:
    terminationGracePeriodSeconds: {{ include "idemproxy.sidecar.terminationGracePeriodSeconds" .Subcharts.idemproxy }}
    initContainers:   # containers, with sidecar.native: false
      {{- include "idemproxy.sidecar" .Subcharts.idemproxy | nindent 8 }}
    volumes:
      {{- include "idemproxy.sidecar.volumes" .Subcharts.idemproxy | nindent 8 }}
*/}}
{{- define "idemproxy.sidecar" -}}
{{- include "idemproxy.checkSidecar" . -}}
{{- (include "idemproxy.podSpec" . | fromYaml).containers | toYaml -}}
{{- end -}}

{{- define "idemproxy.sidecar.volumes" -}}
{{- (include "idemproxy.podSpec" . | fromYaml).volumes | toYaml -}}
{{- end -}}

{{- define "idemproxy.sidecar.annotations" -}}
{{- include "idemproxy.annotations" . -}}
{{- end -}}

{{/* The minimum grace period for the proxy. Add the application's own shutdown time to it. */}}
{{- define "idemproxy.sidecar.terminationGracePeriodSeconds" -}}
{{- include "idemproxy.terminationGracePeriodSeconds" . -}}
{{- end -}}

{{- define "idemproxy.checkSidecar" -}}
{{- if ne .Values.mode "sidecar" -}}
{{- fail "idemproxy.sidecar: set mode: sidecar in the values of the dependency (idemproxy: {mode: sidecar})" -}}
{{- end -}}
{{- end -}}
