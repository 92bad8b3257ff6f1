{{- $persistence := .Values.persistence | default dict }}
{{- if and $persistence.enabled (not $persistence.existingClaim) }}
{{- $annotations := mergeOverwrite (dict) ($persistence.annotations | default dict) (dict "helm.sh/resource-policy" "keep") }}
{{- /* Argo CD prunes a claim despite Helm's policy. The user's other sync options are kept. */}}
{{- $syncKey := "argocd.argoproj.io/sync-options" }}
{{- $sync := get $annotations $syncKey | default (get (.Values.commonAnnotations | default dict) $syncKey) | nospace | splitList "," }}
{{- $_ := set $annotations $syncKey (concat (list "Prune=false" "Delete=false") $sync | compact | uniq | join ",") }}
# This is not a template in the StatefulSet, because an upgrade could then change neither its size nor its labels.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "spillway.metadata" (dict "root" . "name" (include "spillway.claimName" .) "annotations" $annotations) | nindent 2 }}
spec:
  accessModes: [{{ $persistence.accessMode | default "ReadWriteOnce" }}]
  {{- with $persistence.storageClass }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: {storage: {{ $persistence.size | default "10Gi" | quote }}}
{{- end }}
