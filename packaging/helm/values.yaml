# docs/guides/kubernetes.md explains these values. The chart creates no Secret, database or bucket.

# The image, with its tag. A released chart defaults to its own version of ghcr.io/spillway-mq/spillway. The chart in a
# checkout requires the image that you built from the Dockerfile.
image: ""
imagePullPolicy: ""
imagePullSecrets: []

# null means 3 on PostgreSQL, and 1 with a volume, where the only other choice is 0.
replicas: null

token:
  # The bearer token that allows everything. The servers follow a change of the Secret without a restart.
  secret: spillway
  key: token

# --- Several servers on PostgreSQL, unless persistence.enabled is set ---

postgres:
  # The database's URL, with its password.
  secret: spillway
  key: postgres-url
  # The schema that holds the data. Releases that share a database need different ones. Empty means the URL's
  # search_path, or else spillway.
  schema: ""
  # Accept fsync = off. Only for a database service that makes commits durable in another way; Neon does not need it.
  allowFsyncOff: false

# With a name, message bodies are stored in this bucket instead of the database.
bucket:
  name: ""
  region: ""
  # For a store other than Amazon S3.
  endpoint: ""
  # true or false; null leaves the choice to the server.
  pathStyle: null
  # The address at which clients reach the store, if it differs from endpoint.
  publicEndpoint: ""
  # A Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Leave it empty to use the service account's role.
  secret: ""

networkPolicy:
  # Create a NetworkPolicy that lets the servers call each other, for a namespace that denies traffic by default. It allows
  # nothing else, so your own policies must allow clients, DNS, the database and the bucket.
  allowPeers: false

# --- One server with a volume ---

persistence:
  enabled: false
  # The PersistentVolumeClaim that the chart creates. Neither Helm nor Argo CD deletes it, so a new name gives the server a
  # new, empty volume and keeps the old one. Empty means the name of the Service.
  claimName: ""
  # Empty means 10Gi.
  size: ""
  # Empty means the cluster's default class.
  storageClass: ""
  # ReadWriteOnce, which is the default, or ReadWriteOncePod if the storage driver supports it.
  accessMode: ""
  annotations: {}
  # A claim of your own, instead of the five values above.
  existingClaim: ""

# With a URL, the server uploads its changes about once a second, and an empty volume is restored before the server starts.
backup:
  # s3://BUCKET/PREFIX. Give each release its own prefix.
  url: ""
  # How far back a time can be restored. Empty means 72h.
  history: ""
  # These four are like those of bucket.
  region: ""
  endpoint: ""
  pathStyle: null
  secret: ""

# A Job that restores the backup onto an empty volume with further flags of `spillway restore`, as in ["--time=15m"].
# It requires replicas: 0. Restoring the newest state needs no Job.
restoreJob:
  enabled: false
  args: []

# --- The server ---

# The contents of the configuration file: see `spillway help config-file`. A change restarts the servers one at a time.
# Write an entry without settings as `orders: {}`, because Helm can drop a key that has no value.
config:
  log-format: json

# A Secret that is mounted at /etc/spillway/secrets, for files that config names, as in `aws-keys: secrets/sqs-keys`.
filesSecret: ""

# How long a stopping server keeps serving, so that Services and load balancers can stop sending requests to it. null
# means 10 on PostgreSQL, and 0 with a volume, where no other server could take the requests.
drainDelaySeconds: null

# The server sizes its memory budget and its garbage collection from the memory limit.
resources:
  requests: {cpu: 250m, memory: 256Mi}
  limits: {memory: 1Gi}

service:
  type: ClusterIP
  port: 8080
  labels: {}
  annotations: {}

# --- Monitoring with the Prometheus operator ---

metrics:
  # The label job of this release's metrics, to which its alert rules are limited. Empty means NAMESPACE/SERVICE.
  job: ""
  serviceMonitor:
    enabled: false
    # The labels by which your Prometheus selects ServiceMonitors.
    labels: {}
    # A token for Prometheus, which must differ from all others. The chart gives it only the right to read metrics.
    secret: spillway
    key: metrics-token
    # At most a minute, or the server does not watch all topics.
    interval: 15s
    # With tls-cert in config: the endpoint's tlsConfig, such as its ca. serverName defaults to SERVICE.NAMESPACE.svc.
    tlsConfig: {}
    relabelings: []
    metricRelabelings: []
  prometheusRule:
    enabled: false
    # The labels by which your Prometheus selects PrometheusRules.
    labels: {}
    # Labels for every alert, such as the team to notify.
    alertLabels: {}
    # The names of alerts to leave out.
    disabledAlerts: []

# --- Metadata and scheduling ---

# For every resource, and for the pods.
commonLabels: {}
commonAnnotations: {}
podLabels: {}
podAnnotations: {}

serviceAccountName: ""
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
# Empty means that servers on PostgreSQL prefer different nodes. A constraint without a labelSelector gets that of the pods.
topologySpreadConstraints: []

# These change single fields of the chart's contexts, which meet the Pod Security Standard "restricted". "" removes a
# field: on OpenShift, remove runAsUser, runAsGroup and fsGroup.
podSecurityContext: {}
securityContext: {}

# These have the formats of a pod, and apply to the server and to restores.
env: []
envFrom: []
extraVolumes: []
extraVolumeMounts: []
