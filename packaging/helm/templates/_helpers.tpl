{{/*
`helm upgrade --reuse-values` also reuses the defaults of the installed chart. So a template must work if a value that was
added later is missing, as in (.Values.persistence).enabled.
*/}}

{{/* The name of every resource: the release's name, with "-spillway" appended unless it already contains that word. */}}
{{- define "spillway.name" -}}
{{- ternary .Release.Name (printf "%s-spillway" .Release.Name) (contains "spillway" .Release.Name) | trunc 63 | trimSuffix "-" -}}
{{- end }}

{{/* Kubernetes appends 11 characters to the name of a StatefulSet for a label, which can have 63. */}}
{{- define "spillway.statefulSetName" -}}
{{- include "spillway.name" . | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "spillway.claimName" -}}
{{- .Values.persistence.existingClaim | default .Values.persistence.claimName | default (include "spillway.name" .) -}}
{{- end }}

{{- define "spillway.host" -}}
{{ include "spillway.name" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "spillway.scheme" -}}
{{- ternary "https" "http" (hasKey (.Values.config | default dict) "tls-cert") -}}
{{- end }}

{{- define "spillway.job" -}}
{{- .Values.metrics.job | default (printf "%s/%s" .Release.Namespace (include "spillway.name" .)) -}}
{{- end }}

{{- define "spillway.image" -}}
{{- if .Values.image -}}
{{ .Values.image }}
{{- else -}}
ghcr.io/spillway-mq/spillway:{{ required "this chart is not from a release, so set image to the image that you built from the Dockerfile" .Chart.AppVersion }}
{{- end -}}
{{- end }}

{{/* `default` would also replace 0. */}}
{{- define "spillway.replicas" -}}
{{- kindIs "invalid" .Values.replicas | ternary (ternary 1 3 (not (empty (.Values.persistence).enabled))) .Values.replicas | int -}}
{{- end }}

{{- define "spillway.drainDelay" -}}
{{- kindIs "invalid" .Values.drainDelaySeconds | ternary (ternary 0 10 (not (empty (.Values.persistence).enabled))) .Values.drainDelaySeconds | int -}}
{{- end }}

{{/* The selectors of existing releases cannot be changed. */}}
{{- define "spillway.selector" -}}
app.kubernetes.io/name: spillway
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* A resource's metadata. It takes a dict with root, and optionally name, labels and annotations. */}}
{{- define "spillway.metadata" -}}
{{- $own := include "spillway.selector" .root | fromYaml }}
{{- $_ := set $own "app.kubernetes.io/managed-by" .root.Release.Service -}}
name: {{ .name | default (include "spillway.name" .root) | quote }}
namespace: {{ .root.Release.Namespace | quote }}
labels: {{ mergeOverwrite (dict) (.root.Values.commonLabels | default dict) (.labels | default dict) $own | toJson }}
{{- with mergeOverwrite (dict) (.root.Values.commonAnnotations | default dict) (.annotations | default dict) }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* The configuration file: the value config, plus the token of the ServiceMonitor. */}}
{{- define "spillway.config" -}}
{{- $config := .Values.config | default dict | deepCopy }}
{{- if ((.Values.metrics).serviceMonitor).enabled }}
{{- $token := dict "token-file" "metrics-token/token" "rights" (list "metrics") }}
{{- $_ := set $config "tokens" (set ($config.tokens | default dict) "service-monitor" $token) }}
{{- end }}
{{- toYaml $config }}
{{- end }}

{{/*
Takes a list of two dicts, and returns the first with the fields of the second. A field that is null or "" is removed. Only
"" works in the values of a parent chart, from which Helm drops nulls.
*/}}
{{- define "spillway.override" -}}
{{- $result := first . }}
{{- range $key, $value := last . }}
{{- $result = or (kindIs "invalid" $value) (eq (toString $value) "") | ternary (omit $result $key) (set $result $key $value) }}
{{- end }}
{{- toJson $result }}
{{- end }}

{{/* Quotes an argument of a container, in which Kubernetes would expand $(NAME). */}}
{{- define "spillway.literal" -}}
{{- replace "$" "$$" . | toJson -}}
{{- end }}
