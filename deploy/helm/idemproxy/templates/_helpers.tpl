{{/* The objects' name. It is limited to 52 characters, because a StatefulSet adds 11 to it in a pod label. */}}
{{- define "idemproxy.fullname" -}}
{{- $name := default .Chart.Name .Values.nameOverride -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 52 | trimSuffix "-" -}}
{{- else if contains $name .Release.Name -}}
{{- .Release.Name | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name $name | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{- define "idemproxy.selectorLabels" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* Merged labels. Selector labels take precedence over commonLabels, which take precedence over the chart's defaults. */}}
{{- define "idemproxy.labels" -}}
{{- $own := dict "app.kubernetes.io/version" (default .Chart.AppVersion .Values.image.tag | trunc 63 | trimSuffix "-") -}}
{{- $_ := set $own "app.kubernetes.io/managed-by" .Release.Service -}}
{{- $_ := set $own "helm.sh/chart" (printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimSuffix "-") -}}
{{- toYaml (merge (include "idemproxy.selectorLabels" . | fromYaml) (default (dict) .Values.commonLabels) $own) -}}
{{- end -}}

{{/* Labels for a pod other than the proxy's, which the proxy's selectors must not match. Call it with (list . "redis"). */}}
{{- define "idemproxy.componentLabels" -}}
{{- $labels := include "idemproxy.labels" (first .) | fromYaml -}}
{{- toYaml (set $labels "app.kubernetes.io/name" (printf "%s-%s" (get $labels "app.kubernetes.io/name" | trunc 53) (last .))) -}}
{{- end -}}

{{/* Name of the bundled Redis's objects. The StatefulSet's name has the same limit as fullname. */}}
{{- define "idemproxy.redis.name" -}}
{{- include "idemproxy.fullname" . | trunc 46 | trimSuffix "-" }}-redis
{{- end -}}

{{- define "idemproxy.redis.url" -}}
redis://{{ include "idemproxy.redis.name" . }}.{{ .Release.Namespace }}.svc:6379/0
{{- end -}}

{{- define "idemproxy.redis.secretName" -}}
{{- default (include "idemproxy.redis.name" .) .Values.redis.existingSecret -}}
{{- end -}}

{{- define "idemproxy.serviceAccountName" -}}
{{- if .Values.serviceAccount.create -}}
{{- default (include "idemproxy.fullname" .) .Values.serviceAccount.name -}}
{{- else -}}
{{- default "default" .Values.serviceAccount.name -}}
{{- end -}}
{{- end -}}

{{- define "idemproxy.image" -}}
{{- with .Values.image -}}
{{- with .registry }}{{ trimSuffix "/" . }}/{{ end }}{{ .repository -}}
{{- if .digest }}@{{ .digest }}{{ else }}:{{ default $.Chart.AppVersion .tag }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* Whether the proxy runs as a native sidecar. */}}
{{- define "idemproxy.native" -}}
{{- if and (eq .Values.mode "sidecar") .Values.sidecar.native }}true{{ end -}}
{{- end -}}

{{/* The store type that determines the volumes and the replica count. */}}
{{- define "idemproxy.store" -}}
{{- dig "store" "type" "" .Values.config | required "config.store.type: required; set it to redis or postgres, or to file or memory for a single replica" -}}
{{- end -}}

{{/* Converts a Go duration such as 1m30s to seconds, rounded up. A variable yields 0. */}}
{{- define "idemproxy.seconds" -}}
{{- $sum := 0.0 -}}
{{- $units := dict "h" 3600.0 "m" 60.0 "s" 1.0 "ms" 0.001 "us" 0.000001 "ns" 0.000000001 -}}
{{- range $part := regexFindAll "[0-9.]+(h|ms|m|s|us|ns)" (ternary "" (toString .) (contains "${" (toString .))) -1 -}}
{{- $unit := regexReplaceAll "[0-9.]+" $part "" -}}
{{- $sum = addf $sum (mulf (float64 (trimSuffix $unit $part)) (get $units $unit)) -}}
{{- end -}}
{{- ceil $sum | int -}}
{{- end -}}

{{/* The pod's grace period. It defaults to the proxy's maximum shutdown time plus 5 seconds, and for a native sidecar 5 more for the delay of /prestop. */}}
{{- define "idemproxy.terminationGracePeriodSeconds" -}}
{{- $server := (include "idemproxy.config" . | fromYaml).server -}}
{{- $needed := add (include "idemproxy.seconds" $server.drain_delay) (include "idemproxy.seconds" (default "30s" $server.shutdown_grace)) -}}
{{- $given := .Values.terminationGracePeriodSeconds -}}
{{- if or (kindIs "invalid" $given) (eq (toString $given) "") -}}
{{- if contains "${" (printf "%v%v" $server.drain_delay $server.shutdown_grace) -}}
{{- fail "terminationGracePeriodSeconds: required when config.server.drain_delay or shutdown_grace is a variable, because the chart can't compute it" -}}
{{- end -}}
{{- add $needed (ternary 10 5 (eq (include "idemproxy.native" .) "true")) -}}
{{- else if lt (int $given) (int $needed) -}}
{{- fail (printf "terminationGracePeriodSeconds: %d is less than server.drain_delay plus server.shutdown_grace (%d s). Pods would be killed with requests in flight, leaving their outcomes unknown" (int $given) (int $needed)) -}}
{{- else -}}
{{- int $given -}}
{{- end -}}
{{- end -}}
