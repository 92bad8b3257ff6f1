{{- if not (.Values.persistence).enabled }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "spillway.metadata" (dict "root" .) | nindent 2 }}
spec:
  replicas: {{ include "spillway.replicas" . }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels:
      {{- include "spillway.selector" . | nindent 6 }}
  template:
    {{- include "spillway.serverPod" . | nindent 4 }}
{{- end }}
