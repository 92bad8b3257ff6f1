{{- $config := .Values.config | default dict }}
{{- $scheme := ternary "HTTPS" "HTTP" (hasKey $config "tls-cert") -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "spillway.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels:
      {{- include "spillway.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "spillway.selector" . | nindent 8 }}
      annotations:
        checksum/config: {{ toYaml $config | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # After the drain delay, the server waits up to 25 s for requests in flight.
      terminationGracePeriodSeconds: {{ add .Values.drainDelaySeconds 30 }}
      # Service links would add variables that start with SPILLWAY_, as the server's settings do.
      enableServiceLinks: false
      automountServiceAccountToken: false
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "spillway.selector" . | nindent 14 }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: spillway
          image: {{ required "set image to the image that you built from the Dockerfile" .Values.image | quote }}
          args:
            - serve
            - --config=/etc/spillway/spillway.yaml
            - --listen=:8080
            - --drain-delay={{ .Values.drainDelaySeconds }}s
            {{- if not (or (hasKey $config "reference-url") (hasKey $config "public-url")) }}
            - --reference-url={{ lower $scheme }}://{{ include "spillway.name" . }}.{{ .Release.Namespace }}.svc:{{ .Values.service.port }}
            {{- end }}
            {{- with .Values.postgres.schema }}
            - {{ printf "--postgres-schema=%s" (toString .) | quote }}
            {{- end }}
            {{- with .Values.postgres.allowFsyncOff }}
            - --postgres-allow-fsync-off={{ . }}
            {{- end }}
            {{- with .Values.bucket }}
            {{- if .name }}
            - {{ printf "--bucket=%s" .name | quote }}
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
            {{- end }}
          env:
            - name: SPILLWAY_POSTGRES
              valueFrom:
                secretKeyRef: {name: {{ .Values.postgres.secret | quote }}, key: {{ .Values.postgres.key | quote }}}
            # Kubernetes updates a mounted Secret, but neither a variable nor a subPath.
            - name: SPILLWAY_TOKEN_FILE
              value: /etc/spillway/token/token
            # The server adds its scheme and port, and the brackets of an IPv6 address.
            - name: SPILLWAY_ADVERTISE_URL
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            {{- with .Values.bucket.secret }}
            {{- range $key := list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" }}
            - name: {{ $key }}
              valueFrom:
                secretKeyRef: {name: {{ $.Values.bucket.secret | quote }}, key: {{ $key }}}
            {{- end }}
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: api, containerPort: 8080}
          startupProbe:
            httpGet: {path: /healthz, port: api, scheme: {{ $scheme }}}
            periodSeconds: 2
            failureThreshold: 60
          readinessProbe:
            httpGet: {path: /readyz, port: api, scheme: {{ $scheme }}}
            periodSeconds: 2
            failureThreshold: 2
          # /healthz does not depend on the database, so a failover restarts no server.
          livenessProbe:
            httpGet: {path: /healthz, port: api, scheme: {{ $scheme }}}
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/spillway/spillway.yaml, subPath: spillway.yaml, readOnly: true}
            - {name: token, mountPath: /etc/spillway/token, readOnly: true}
            {{- if .Values.filesSecret }}
            - {name: secrets, mountPath: /etc/spillway/secrets, readOnly: true}
            {{- end }}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: config
          configMap: {name: {{ include "spillway.name" . }}}
        - name: token
          secret:
            secretName: {{ .Values.token.secret | quote }}
            items: [{key: {{ .Values.token.key | quote }}, path: token}]
            defaultMode: 288 # 0440
        {{- with .Values.filesSecret }}
        - name: secrets
          secret: {secretName: {{ . | quote }}, defaultMode: 288} # 0440
        {{- end }}
        - name: tmp
          emptyDir: {}
