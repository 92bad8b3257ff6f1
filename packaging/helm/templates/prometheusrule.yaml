{{- /*
files/alerts.yml is a generated copy of docs/alerts.yml. Every selector is limited to this release's job here, because
otherwise each release's rules would also alert on all other releases, and record the same series.
*/}}
{{- $values := (.Values.metrics).prometheusRule | default dict }}
{{- if $values.enabled }}
{{- $job := printf "{job=%q}" (include "spillway.job" .) }}
{{- $disabled := $values.disabledAlerts | default list }}
{{- $unknown := $disabled }}
{{- $groups := list }}
{{- range $group := (.Files.Get "files/alerts.yml" | fromYaml).groups }}
  {{- $rules := list }}
  {{- range $rule := $group.rules }}
    {{- $expr := regexReplaceAll `\b(?:\w+:)?spillway_[\w:]+` $rule.expr (print "${0}" $job) | replace "}{" ", " }}
    {{- $_ := set $rule "expr" (replace `{job="spillway"}` $job $expr) }}
    {{- if $rule.alert }}
      {{- /* Aggregation drops the namespace, by which the operator routes alerts. */}}
      {{- $_ := set $rule "labels" (mergeOverwrite (dict "namespace" $.Release.Namespace) ($values.alertLabels | default dict) $rule.labels) }}
      {{- $unknown = without $unknown $rule.alert }}
    {{- end }}
    {{- if not (has $rule.alert $disabled) }}
      {{- $rules = append $rules $rule }}
    {{- end }}
  {{- end }}
  {{- if $rules }}
    {{- $groups = append $groups (set $group "rules" $rules) }}
  {{- end }}
{{- end }}
{{- with $unknown }}
{{- fail (printf "metrics.prometheusRule.disabledAlerts: there is no alert named %s" (join " or " .)) }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "spillway.metadata" (dict "root" . "labels" $values.labels) | nindent 2 }}
spec:
  groups:
    {{- toYaml $groups | nindent 4 }}
{{- end }}
