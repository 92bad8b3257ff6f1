{{- if (.Values.restoreJob).enabled }}
{{- /* A Job cannot be changed, so other values need another name. */}}
{{- $name := printf "%s-restore-%s" (include "spillway.name" . | trunc 46 | trimSuffix "-") (list .Values .Chart.Version | toJson | sha256sum | trunc 8) }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "spillway.metadata" (dict "root" . "name" $name) | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- include "spillway.podMetadata" . | nindent 6 }}
    spec:
      {{- include "spillway.podSettings" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - {{ include "spillway.restoreContainer" (dict "root" . "args" .Values.restoreJob.args) | indent 10 | trim }}
{{- end }}
