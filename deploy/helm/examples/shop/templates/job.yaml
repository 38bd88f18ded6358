{{- if .Values.job.args }}
{{- $proxy := .Subcharts.idemproxy -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-job
  namespace: {{ .Release.Namespace }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {app: {{ .Release.Name }}-job}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ include "idemproxy.sidecar.terminationGracePeriodSeconds" $proxy }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      initContainers: # a native sidecar exits after the job's container; a regular one would keep the Job from completing
        {{- include "idemproxy.sidecar" $proxy | nindent 8 }}
      containers:
        - name: job
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            {{- toYaml .Values.job.args | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        {{- include "idemproxy.sidecar.volumes" $proxy | nindent 8 }}
{{- end }}
