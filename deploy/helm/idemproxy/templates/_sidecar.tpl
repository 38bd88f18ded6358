{{/*
The sidecar container, for an application chart that depends on this chart with mode: sidecar.
A pod can have only one, because the names of the container, ports and volumes would collide.
Pass each template the dependency's context, .Subcharts.idemproxy (or its alias), as docs/guides/kubernetes.md shows.
*/}}
{{- define "idemproxy.sidecar" -}}
{{- include "idemproxy.checkSidecar" . -}}
{{- (include "idemproxy.podSpec" . | fromYaml).containers | toYaml -}}
{{- end -}}

{{- define "idemproxy.sidecar.volumes" -}}
{{- (include "idemproxy.podSpec" . | fromYaml).volumes | toYaml -}}
{{- end -}}

{{/*
The proxy's port. Declare it in the application's container, under the name that the Service targets, so that a rollback
to pods without the sidecar needs no change of the Service. Before Kubernetes 1.33, a Service ignores a native sidecar's port names.
*/}}
{{- define "idemproxy.sidecar.port" -}}
{{- include "idemproxy.port" (list . "server" ":8080") -}}
{{- end -}}

{{/* The application's preStop hook. It delays SIGTERM until the Service has dropped the pod and no request is running. */}}
{{- define "idemproxy.sidecar.preStop" -}}
httpGet: {path: /prestop, port: {{ include "idemproxy.port" (list . "admin" ":9090") }}}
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
