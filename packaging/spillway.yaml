# Every flag of `spillway serve` is a key here. `spillway help serve` shows how to add tokens, topics, subscriptions and links.
log-format: json

# listen: 0.0.0.0:8080
# token-file: admin.token
# tls-cert: cert.pem
# tls-key: key.pem
# default-retention: 7d
