# Every flag of `spillway serve` is a key here. `spillway help config-file` shows how to add tokens, topics, subscriptions, schedules and links.
log-format: json

# listen: 0.0.0.0:8080
# token-file: admin.token
# tls-cert: cert.pem
# tls-key: key.pem
# default-retention: 7d
# default-max-backlog-bytes: 10GB
