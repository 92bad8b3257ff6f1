{{- $monitor := (.Values.metrics).serviceMonitor | default dict }}
{{- if $monitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "spillway.metadata" (dict "root" . "labels" $monitor.labels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "spillway.selector" . | nindent 6 }}
  endpoints:
    - port: api
      path: /metrics
      interval: {{ $monitor.interval | default "15s" | quote }}
      scheme: {{ include "spillway.scheme" . }}
      {{- if eq (include "spillway.scheme" .) "https" }}
      # Prometheus connects to the address of each pod, which no certificate names.
      tlsConfig: {{ include "spillway.override" (list (dict "serverName" (include "spillway.host" .)) $monitor.tlsConfig) }}
      {{- end }}
      authorization:
        credentials: {name: {{ $monitor.secret | default "spillway" | quote }}, key: {{ $monitor.key | default "metrics-token" | quote }}}
      relabelings:
        # The rules and the dashboard tell releases apart by job. The default, the Service's name, can repeat in another namespace.
        - {action: replace, targetLabel: job, replacement: {{ include "spillway.job" . | quote }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
        {{- range $monitor.relabelings }}
        - {{ toJson . }}
        {{- end }}
      {{- with $monitor.metricRelabelings }}
      metricRelabelings: {{ toJson . }}
      {{- end }}
{{- end }}
