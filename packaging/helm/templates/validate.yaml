{{- /* Refuses values that contradict each other. values.schema.json checks each value by itself. */}}
{{- $config := .Values.config | default dict }}
{{- $persistence := .Values.persistence | default dict }}
{{- $backup := .Values.backup | default dict }}
{{- $replicas := include "spillway.replicas" . | int }}
{{- $errors := list }}

{{- /* The names of the values that are set in each section. false counts only where the default is null. */}}
{{- $set := dict }}
{{- range $section := list "persistence" "backup" "bucket" "networkPolicy" "restoreJob" }}
  {{- $names := list }}
  {{- range $key, $value := get $.Values $section | default dict }}
    {{- if or $value (and (eq $key "pathStyle") (kindIs "bool" $value)) }}
      {{- $names = append $names (printf "%s.%s" $section $key) }}
    {{- end }}
  {{- end }}
  {{- $_ := set $set $section $names }}
{{- end }}

{{- if $persistence.enabled }}
  {{- if gt $replicas 1 }}
    {{- $errors = append $errors (printf "replicas is %d, but only one server can use a volume; several servers need PostgreSQL" $replicas) }}
  {{- end }}
  {{- $forPostgres := concat $set.bucket $set.networkPolicy }}
  {{- range $key, $default := dict "secret" "spillway" "key" "postgres-url" "schema" "" "allowFsyncOff" false }}
    {{- $value := get ($.Values.postgres | default dict) $key }}
    {{- if and $value (ne (toString $value) (toString $default)) }}
      {{- $forPostgres = append $forPostgres (print "postgres." $key) }}
    {{- end }}
  {{- end }}
  {{- range $forPostgres }}
    {{- $errors = append $errors (printf "%s applies only to servers on PostgreSQL, but persistence.enabled is true" .) }}
  {{- end }}
  {{- /* The restore would not see a backup-to, and the others would move the data off the volume. */}}
  {{- range $key := list "data" "postgres" "aws" "test-mode" "backup-to" }}
    {{- $reason := ternary "use backup.url" "persistence.enabled keeps the data on the volume" (eq $key "backup-to") }}
    {{- if get $config $key }}
      {{- $errors = append $errors (printf "config.%s cannot be set: %s" $key $reason) }}
    {{- end }}
    {{- range $.Values.env }}
      {{- if eq .name (print "SPILLWAY_" ($key | upper | replace "-" "_")) }}
        {{- $errors = append $errors (printf "env cannot set %s: %s" .name $reason) }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- if $persistence.existingClaim }}
    {{- range without $set.persistence "persistence.enabled" "persistence.existingClaim" }}
      {{- $errors = append $errors (printf "%s has no effect with persistence.existingClaim" .) }}
    {{- end }}
  {{- end }}
  {{- if not $backup.url }}
    {{- range concat $set.backup $set.restoreJob }}
      {{- $errors = append $errors (printf "%s requires backup.url" .) }}
    {{- end }}
  {{- end }}
  {{- if and (.Values.restoreJob).enabled (gt $replicas 0) }}
    {{- $errors = append $errors "restoreJob.enabled requires replicas: 0, so that no server uses the volume during the restore" }}
  {{- end }}
  {{- if and (.Values.restoreJob).args (not (.Values.restoreJob).enabled) }}
    {{- $errors = append $errors "restoreJob.args requires restoreJob.enabled; without the Job, an empty volume gets the newest state" }}
  {{- end }}
{{- else }}
  {{- range concat $set.persistence $set.backup $set.restoreJob }}
    {{- $errors = append $errors (printf "%s requires persistence.enabled" .) }}
  {{- end }}
{{- end }}

{{- $monitor := (.Values.metrics).serviceMonitor | default dict }}
{{- $rule := (.Values.metrics).prometheusRule | default dict }}
{{- if $monitor.enabled }}
  {{- if and (eq ($monitor.secret | default "spillway") (toString .Values.token.secret)) (eq ($monitor.key | default "metrics-token") (toString .Values.token.key)) }}
    {{- $errors = append $errors "metrics.serviceMonitor names the token that allows everything; give Prometheus a token of its own" }}
  {{- end }}
  {{- if hasKey ($config.tokens | default dict) "service-monitor" }}
    {{- $errors = append $errors "config.tokens cannot have a token named service-monitor, because metrics.serviceMonitor declares it" }}
  {{- end }}
  {{- if and $monitor.tlsConfig (not (hasKey $config "tls-cert")) }}
    {{- $errors = append $errors "metrics.serviceMonitor.tlsConfig requires config.tls-cert" }}
  {{- end }}
{{- else if and $rule.enabled (not .Values.metrics.job) }}
  {{- $errors = append $errors "metrics.prometheusRule requires metrics.serviceMonitor.enabled, or the job of your own scrape configuration in metrics.job" }}
{{- end }}

{{- range $name, $labels := dict "commonLabels" .Values.commonLabels "podLabels" .Values.podLabels "service.labels" .Values.service.labels "metrics.serviceMonitor.labels" $monitor.labels "metrics.prometheusRule.labels" $rule.labels }}
  {{- range list "app.kubernetes.io/name" "app.kubernetes.io/instance" "app.kubernetes.io/managed-by" }}
    {{- if hasKey ($labels | default dict) . }}
      {{- $errors = append $errors (printf "%s cannot set %s, by which the chart finds its resources" $name .) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* The other kind of storage would start empty. lookup finds nothing without a cluster, as in `helm template`. */}}
{{- if .Release.IsUpgrade }}
  {{- if and $persistence.enabled (lookup "apps/v1" "Deployment" .Release.Namespace (include "spillway.name" .)) }}
    {{- $errors = append $errors "this release keeps its data in PostgreSQL, and persistence.enabled would not move it; install another release" }}
  {{- else if and (not $persistence.enabled) (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "spillway.statefulSetName" .)) }}
    {{- $errors = append $errors "this release keeps its data on a volume, but persistence.enabled is not set; pass the release's values, or install another release" }}
  {{- end }}
{{- end }}

{{- with $errors }}
{{- fail (printf "invalid values:\n- %s" (join "\n- " .)) }}
{{- end }}
