{{- if (.Values.persistence).enabled }}
# Unlike a Deployment, a StatefulSet never starts a pod before its predecessor has ended, even after an eviction.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "spillway.metadata" (dict "root" . "name" (include "spillway.statefulSetName" .)) | nindent 2 }}
spec:
  replicas: {{ include "spillway.replicas" . }}
  serviceName: {{ include "spillway.name" . }}
  # With the default policy, an upgrade that corrects a mistake would wait for the broken pod to become ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "spillway.selector" . | nindent 6 }}
  template:
    {{- include "spillway.serverPod" . | nindent 4 }}
{{- end }}
