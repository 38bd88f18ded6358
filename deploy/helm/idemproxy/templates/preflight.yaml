{{- /*
Checks the new configuration against the store before an upgrade. Hooks run before the release's objects
are updated, so the Job has its own ConfigMap, and tolerates Secrets and a ServiceAccount that don't exist yet.
The Job can't read the keys of a memory or file store, so it then runs only for an existingConfigMap, which no schema checks.
Only an explicit `preflight.enabled: false` turns the check off.
*/ -}}
{{- $shared := has (include "idemproxy.store" .) (list "redis" "postgres") -}}
{{- if and (ne (toString (.Values.preflight).enabled) "false") (or $shared .Values.existingConfigMap) -}}
{{- include "idemproxy.check" . -}}
{{- $name := printf "%s-preflight" (include "idemproxy.fullname" .) -}}
{{- $labels := include "idemproxy.componentLabels" (list . "preflight") -}}
{{- $proxy := merge (include "idemproxy.podSpec" . | fromYaml) (include "idemproxy.standalone" . | fromYaml) -}}
{{- $container := pick (first $proxy.containers) "image" "imagePullPolicy" "env" "envFrom" "resources" "securityContext" "volumeMounts" -}}
{{- $container = merge $container (dict "name" "preflight" "args" (list "validate" "--check-store") "terminationMessagePolicy" "FallbackToLogsOnError") -}}
{{- /* Helm prints the log as one escaped line, so this variable limits it to warnings. Older images would reject a flag. */ -}}
{{- $_ := set $container "env" (append $container.env (dict "name" "PREFLIGHT_JOB" "value" "true")) -}}
{{- $pod := omit $proxy "initContainers" "affinity" "topologySpreadConstraints" "readinessGates" "terminationGracePeriodSeconds" -}}
{{- $_ := set (set $pod "containers" (list $container)) "restartPolicy" "Never" -}}
{{- if and .Values.serviceAccount.create (not (lookup "v1" "ServiceAccount" .Release.Namespace $pod.serviceAccountName)) -}}
{{- $_ := unset $pod "serviceAccountName" -}}
{{- end -}}
{{- if eq (include "idemproxy.store" .) "file" -}}
{{- /* The running pod holds the store's volume, so the Job gets an empty one. */ -}}
{{- $volumes := list -}}
{{- range $pod.volumes -}}
{{- if ne .name "idemproxy-data" }}{{ $volumes = append $volumes . }}{{ end -}}
{{- end -}}
{{- $_ := set $pod "volumes" (append $volumes (dict "name" "idemproxy-data" "emptyDir" (dict))) -}}
{{- end -}}
{{- range $pod.volumes -}}
{{- if and (eq .name "idemproxy-config") .configMap (not $.Values.existingConfigMap) -}}
{{- $_ := set .configMap "name" $name -}}
{{- else if or .secret .configMap -}}
{{- $_ := set (or .secret .configMap) "optional" true -}}
{{- end -}}
{{- end -}}
{{- if not .Values.existingConfigMap }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  idemproxy.yaml: |
    {{- include "idemproxy.config" . | nindent 4 }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-succeeded,hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 180
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- $labels | nindent 8 }}
      annotations: # an injected mesh proxy would keep the Job from completing
        sidecar.istio.io/inject: "false"
        linkerd.io/inject: disabled
    spec:
      {{- toYaml $pod | nindent 6 }}
{{- end }}
