{{- if (.Values.networkPolicy).allowPeers }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "spillway.metadata" (dict "root" .) | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "spillway.selector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  {{- range $direction, $peers := dict "ingress" "from" "egress" "to" }}
  {{ $direction }}:
    - ports: [{port: 8080}]
      {{ $peers }}:
        - podSelector:
            matchLabels:
              {{- include "spillway.selector" $ | nindent 14 }}
  {{- end }}
{{- end }}
