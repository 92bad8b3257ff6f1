# Required: the image that you built from the Dockerfile and pushed to your registry, with its tag.
image: ""
imagePullSecrets: []

replicas: 3

# Keys of existing Secrets. The chart creates no Secret and no database.
postgres:
  # The database's URL, with its password.
  secret: spillway
  key: postgres-url
  # The schema that holds the data. Releases that share a database need different ones. Empty means the URL's
  # search_path, or else spillway.
  schema: ""
  # Accept fsync = off. Only for a database service that makes commits durable in another way; Neon does not need it.
  allowFsyncOff: false
token:
  # The bearer token that allows everything. The servers follow a change of the Secret without a restart.
  secret: spillway
  key: token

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

# The contents of the configuration file: see `spillway help config-file`. A change restarts the servers one at a time.
config:
  log-format: json

# A Secret that is mounted at /etc/spillway/secrets, for files that config names, as in `aws-keys: secrets/sqs-keys`.
filesSecret: ""

# How long a stopping server keeps serving, so that Services and load balancers can stop sending requests to it.
drainDelaySeconds: 10

service:
  type: ClusterIP
  port: 8080

networkPolicy:
  # Create a NetworkPolicy that lets the servers call each other, for a namespace that denies traffic by default. It allows
  # nothing else, so your own policies must allow clients, DNS, the database and the bucket.
  allowPeers: false

resources:
  requests: {cpu: 250m, memory: 256Mi}
  limits: {memory: 1Gi}

serviceAccountName: ""
podAnnotations: {}
nodeSelector: {}
tolerations: []
# Additional environment variables, in the format of a container's env.
env: []
