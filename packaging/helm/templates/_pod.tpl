{{/* The pod of a server, for the Deployment and the StatefulSet. */}}
{{- define "spillway.serverPod" -}}
{{- $volume := not (empty (.Values.persistence).enabled) }}
{{- $config := .Values.config | default dict }}
{{- $scheme := include "spillway.scheme" . }}
{{- $drainDelay := include "spillway.drainDelay" . -}}
metadata:
  {{- include "spillway.podMetadata" . | nindent 2 }}
spec:
  {{- include "spillway.podSettings" . | nindent 2 }}
  # After the drain delay, the server takes up to 25 s for requests in flight and its backup's last upload. Closing a data
  # folder can take longer on a slow volume.
  terminationGracePeriodSeconds: {{ add $drainDelay (ternary 60 30 $volume) }}
  {{- $constraints := .Values.topologySpreadConstraints }}
  {{- if not (or $constraints $volume) }}
  {{- $constraints = list (dict "topologyKey" "kubernetes.io/hostname" "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway") }}
  {{- end }}
  {{- with $constraints }}
  topologySpreadConstraints:
    {{- $pods := dict "labelSelector" (dict "matchLabels" (include "spillway.selector" $ | fromYaml)) }}
    {{- range . }}
    - {{ include "spillway.override" (list (deepCopy $pods) .) }}
    {{- end }}
  {{- end }}
  {{- if (.Values.backup).url }}
  initContainers:
    # A server refuses to start on an empty volume if the bucket has a backup.
    - {{ include "spillway.restoreContainer" (dict "root" . "args" (list "--if-needed")) | indent 6 | trim }}
  {{- end }}
  containers:
    - name: spillway
      {{- include "spillway.containerSettings" . | nindent 6 }}
      args:
        - serve
        - --config=/etc/spillway/spillway.yaml
        - --listen=:8080
        - --drain-delay={{ $drainDelay }}s
        {{- if not (or (hasKey $config "reference-url") (hasKey $config "public-url")) }}
        - --reference-url={{ $scheme }}://{{ include "spillway.host" . }}:{{ .Values.service.port }}
        {{- end }}
        {{- if $volume }}
        {{- include "spillway.volumeArgs" . | trim | nindent 8 }}
        {{- with (.Values.backup).url }}
        - {{ printf "--backup-to=%s" . | include "spillway.literal" }}
        {{- end }}
        {{- with (.Values.backup).history }}
        - {{ printf "--backup-history=%s" . | include "spillway.literal" }}
        {{- end }}
        {{- else }}
        {{- with include "spillway.postgresArgs" . | trim }}
        {{- nindent 8 . }}
        {{- end }}
        {{- end }}
      ports:
        - {name: api, containerPort: 8080}
      startupProbe:
        httpGet: {path: /healthz, port: api, scheme: {{ upper $scheme }}}
        periodSeconds: 2
        failureThreshold: {{ ternary 300 60 $volume }}
      readinessProbe:
        httpGet: {path: /readyz, port: api, scheme: {{ upper $scheme }}}
        periodSeconds: 2
        # Removing the only server from the Service for being slow would help no client.
        timeoutSeconds: {{ ternary 5 1 $volume }}
        failureThreshold: 2
      # /healthz does not depend on the storage, so a failover of the database restarts no server.
      livenessProbe:
        httpGet: {path: /healthz, port: api, scheme: {{ upper $scheme }}}
        timeoutSeconds: 5
{{- end }}

{{/* A container that restores the backup. It takes a dict with root and args. */}}
{{- define "spillway.restoreContainer" -}}
name: restore
{{ include "spillway.containerSettings" .root }}
args:
  - restore
  - {{ include "spillway.literal" .root.Values.backup.url }}
  - --config=/etc/spillway/spillway.yaml
  {{- include "spillway.volumeArgs" .root | trim | nindent 2 }}
  {{- range .args }}
  - {{ include "spillway.literal" . }}
  {{- end }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{- define "spillway.postgresArgs" -}}
{{- with .Values.postgres.schema }}
- {{ printf "--postgres-schema=%s" (toString .) | quote }}
{{- end }}
{{- with .Values.postgres.allowFsyncOff }}
- --postgres-allow-fsync-off={{ . }}
{{- end }}
{{- if .Values.bucket.name }}
- {{ printf "--bucket=%s" .Values.bucket.name | quote }}
{{- include "spillway.storeArgs" .Values.bucket }}
{{- end }}
{{- end }}

{{- define "spillway.volumeArgs" -}}
- --data=/var/lib/spillway/spillway-data
{{- include "spillway.storeArgs" (.Values.backup | default dict) }}
{{- end }}

{{/* The flags for the store of a bucket. It takes the value bucket or backup. */}}
{{- define "spillway.storeArgs" -}}
{{- with .region }}
- {{ printf "--region=%s" . | quote }}
{{- end }}
{{- with .endpoint }}
- {{ printf "--bucket-endpoint=%s" . | quote }}
{{- end }}
{{- with .publicEndpoint }}
- {{ printf "--bucket-public-endpoint=%s" . | quote }}
{{- end }}
{{- if kindIs "bool" .pathStyle }}
- --bucket-path-style={{ .pathStyle }}
{{- end }}
{{- end }}

{{- define "spillway.podMetadata" -}}
{{- $checksum := dict "checksum/config" (include "spillway.config" . | sha256sum) -}}
labels: {{ mergeOverwrite (dict) (.Values.commonLabels | default dict) (.Values.podLabels | default dict) (include "spillway.selector" . | fromYaml) | toJson }}
annotations: {{ mergeOverwrite (dict) (.Values.commonAnnotations | default dict) (.Values.podAnnotations | default dict) $checksum | toJson }}
{{- end }}

{{/* What the pods of the server and of the restore Job have in common. */}}
{{- define "spillway.podSettings" -}}
{{- $security := dict "runAsNonRoot" true "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532 "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if (.Values.persistence).enabled }}
{{- /* Otherwise every start would first change the owner of every file. */}}
{{- $_ := set $security "fsGroupChangePolicy" "OnRootMismatch" }}
{{- end -}}
# Service links would add variables that start with SPILLWAY_, as the server's settings do.
enableServiceLinks: false
automountServiceAccountToken: false
securityContext: {{ include "spillway.override" (list $security .Values.podSecurityContext) }}
{{- range $field := list "serviceAccountName" "priorityClassName" }}
{{- with get $.Values $field }}
{{ $field }}: {{ quote . }}
{{- end }}
{{- end }}
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" "affinity" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
volumes:
  - name: config
    configMap: {name: {{ include "spillway.name" . }}}
  - name: token
    secret:
      secretName: {{ .Values.token.secret | quote }}
      items: [{key: {{ .Values.token.key | quote }}, path: token}]
      defaultMode: 288 # 0440
  {{- if ((.Values.metrics).serviceMonitor).enabled }}
  - name: metrics-token
    secret:
      secretName: {{ .Values.metrics.serviceMonitor.secret | default "spillway" | quote }}
      items: [{key: {{ .Values.metrics.serviceMonitor.key | default "metrics-token" | quote }}, path: token}]
      defaultMode: 288 # 0440
  {{- end }}
  {{- with .Values.filesSecret }}
  - name: secrets
    secret: {secretName: {{ . | quote }}, defaultMode: 288} # 0440
  {{- end }}
  {{- if (.Values.persistence).enabled }}
  - name: data
    persistentVolumeClaim: {claimName: {{ include "spillway.claimName" . | quote }}}
  {{- end }}
  - name: tmp
    emptyDir: {}
  {{- range .Values.extraVolumes }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/* What the containers of the server and of a restore have in common. */}}
{{- define "spillway.containerSettings" -}}
{{- $volume := not (empty (.Values.persistence).enabled) }}
{{- $security := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) -}}
image: {{ include "spillway.image" . | quote }}
{{- range $field := list "imagePullPolicy" "resources" "envFrom" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
securityContext: {{ include "spillway.override" (list $security .Values.securityContext) }}
env:
  {{- if not $volume }}
  - name: SPILLWAY_POSTGRES
    valueFrom:
      secretKeyRef: {name: {{ .Values.postgres.secret | quote }}, key: {{ .Values.postgres.key | quote }}}
  # The server adds its scheme and port, and the brackets of an IPv6 address.
  - name: SPILLWAY_ADVERTISE_URL
    valueFrom:
      fieldRef: {fieldPath: status.podIP}
  {{- end }}
  # Kubernetes updates a mounted Secret, but neither a variable nor a subPath.
  - name: SPILLWAY_TOKEN_FILE
    value: /etc/spillway/token/token
  {{- with $secret := (ternary .Values.backup .Values.bucket $volume).secret }}
  {{- range $key := list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" }}
  - name: {{ $key }}
    valueFrom:
      secretKeyRef: {name: {{ $secret | quote }}, key: {{ $key }}}
  {{- end }}
  {{- end }}
  {{- range .Values.env }}
  - {{ toJson . }}
  {{- end }}
volumeMounts:
  - {name: config, mountPath: /etc/spillway/spillway.yaml, subPath: spillway.yaml, readOnly: true}
  - {name: token, mountPath: /etc/spillway/token, readOnly: true}
  {{- if ((.Values.metrics).serviceMonitor).enabled }}
  - {name: metrics-token, mountPath: /etc/spillway/metrics-token, readOnly: true}
  {{- end }}
  {{- if .Values.filesSecret }}
  - {name: secrets, mountPath: /etc/spillway/secrets, readOnly: true}
  {{- end }}
  {{- if $volume }}
  - {name: data, mountPath: /var/lib/spillway}
  {{- end }}
  - {name: tmp, mountPath: /tmp}
  {{- range .Values.extraVolumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}
