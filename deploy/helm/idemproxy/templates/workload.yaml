{{- if eq .Values.mode "standalone" -}}
{{- $store := include "idemproxy.store" . -}}
{{- $stateful := and (eq $store "file") (not .Values.persistence.existingClaim) -}}
{{- $spec := dict "strategy" (dict "type" "RollingUpdate" "rollingUpdate" (dict "maxUnavailable" 0 "maxSurge" 1)) -}}
{{- if $stateful -}}
{{- $spec = dict "serviceName" (printf "%s-admin" (include "idemproxy.fullname" .)) -}}
{{- else if or (has $store (list "memory" "file")) (eq (dig "strategy" "type" "" .Values.deploymentSpec) "Recreate") -}}
{{- $spec = dict "strategy" (dict "type" "Recreate") -}}{{/* two pods wouldn't share keys */}}
{{- end -}}
{{- include "idemproxy.merge" (list $spec (deepCopy .Values.deploymentSpec)) -}}
apiVersion: apps/v1
kind: {{ ternary "StatefulSet" "Deployment" $stateful }}
metadata:
  name: {{ include "idemproxy.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "idemproxy.labels" . | nindent 4 }}
spec:
  {{- if not .Values.autoscaling.enabled }}
  replicas: {{ .Values.replicaCount }}
  {{- end }}
  {{- toYaml $spec | nindent 2 }}
  selector:
    matchLabels:
      {{- include "idemproxy.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- toYaml (merge (include "idemproxy.selectorLabels" . | fromYaml) (default (dict) .Values.podLabels) (include "idemproxy.labels" . | fromYaml)) | nindent 8 }}
      {{- $annotations := merge (include "idemproxy.annotations" . | fromYaml) .Values.podAnnotations }}
      {{- with $annotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "idemproxy.podSpec" . | nindent 6 }}
  {{- if $stateful }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: idemproxy-data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClassName }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size | quote }}
  {{- end }}
{{- end }}
