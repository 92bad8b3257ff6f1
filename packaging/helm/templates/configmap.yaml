apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "spillway.metadata" (dict "root" .) | nindent 2 }}
data:
  spillway.yaml: |
    {{- include "spillway.config" . | nindent 4 }}
