# The settings of the configuration file, except those that need AWS or a certificate. It is only validated, never served.
address-file: spillway.url
allow-host: [queue.example.com]
aws-account: "123456789012"
aws-keys: keys.txt
aws-region: eu-west-1
aws-strict-account: true
console: false
cors-origin: [https://example.com]
data: data
default-max-backlog-bytes: 10GB
default-retention: 7d,100GB,consumed=1h
disk-reserve: 64MiB
drain-delay: 1s
insecure: false
listen: 127.0.0.1:0
log-format: json
log-level: warn
memory-limit: 512MiB
outbox: ["postgres://app@127.0.0.1:9/shop"]
outbox-allow-repeats: true
outbox-prefix: [shop.]
pprof: true
public-url: https://queue.example.com
reference-url: http://127.0.0.1:8080
sns-certificate-url: https://queue.example.com
sqs-no-cooldown: true
test-mode: false
token-file: admin.txt
trigger-command: {discard: cat}
trusted-proxy: [10.0.0.0/8]
webhook-allow: [localhost]

tokens:
  reader: {token-file: reader.txt, rights: [consume]}
  tenant: {token-file: tenant.txt, rights: [admin], prefixes: [tenant.], max-topics: 20}
  shop: {token-env: SHOP_TOKEN, rights: [produce, consume], prefixes: [shop.], grants: {send: [emails, sms.*], monitor: ["*"]}}

topics:
  shop.orders:
    attribute: {team: a}
    dedup-window: 10m
    default-delay: 1s
    default-ttl: 24h
    delays: allowed
    max-backlog-bytes: 1GB
    max-delay: 1h
    max-message-bytes: 2MiB
    max-segments: 8
    min-segments: 2
    partition-key: $.user
    retention-age: 30d
    retention-bytes: 100GB
    retention-consumed: 1h
    target-bytes: 1MB
    target-messages: 500
    schedules:
      daily: {cron: "0 6 * * *", zone: Europe/Berlin, body: report, header: {kind: report}}
      hourly: {interval: 1h, key: k, ttl: 5m}
      old: {delete: true}
    subscriptions:
      billing:
        backoff: [1s, 10s]
        backoff-jitter: 0.2
        dead-letter-topic: shop.dead
        filter: kind=new
        max-deliveries: 5
        max-in-flight: 500
        max-latency: 1h
        ordering: key
        start: latest
        visibility-timeout: 2m
      mail:
        fair: true
        max-in-flight-per-key: 10
        rate-burst: 20
        rate-burst-per-key: 2
        rate-limit: 100/s
        rate-limit-per-key: 30/min
        trigger:
          batch: 2
          call-timeout: 10s
          concurrency: 3
          max-hops: 5
          secret-file: hook.txt
          webhook: http://127.0.0.1:9/mail
          window: 1s
      audit:
        trigger: {webhook: "http://127.0.0.1:9/audit", secret-env: HOOK_SECRET}
      archive:
        trigger: {command: discard}
      copy:
        trigger: {forward: shop.stock}
      encode:
        completion-topic: shop.done
        result-lookup: 1d
        result-topic: shop.results
        trigger: {webhook: "http://127.0.0.1:9/encode", secret-env: HOOK_SECRET, mode: async, job-timeout: 2h}
      measure:
        result-topic: shop.results
        trigger: {command: discard, result: true}
      manual:
        trigger: {delete: true}
      old: {delete: true}
  shop.stock:
    compact-unread: true
    compaction: latest_per_key
    files: parquet
    segments: 2
    tombstone-grace: 2h
  shop.dead: {}
  shop.done: {}
  shop.results: {}
  shop.shared: {existing: true}
  shop.old: {delete: true}

links:
  shop.current: {target: shop.orders}
  shop.previous: {delete: true}

queues:
  jobs:
    RedrivePolicy: {deadLetterTargetArn: jobs-dead, maxReceiveCount: 3}
    VisibilityTimeout: 120
    tags: {team: a}
  jobs-dead: {}
  jobs.fifo: {ContentBasedDeduplication: true}
  jobs-old: {delete: true}

sns-topics:
  events:
    DisplayName: Events
    region: eu-west-1
    tags: {team: a}
    subscriptions:
      jobs:
        FilterPolicy: {kind: [paid]}
        RawMessageDelivery: true
        RedrivePolicy: {deadLetterTargetArn: jobs-dead}
      jobs-dead: {delete: true}
  events-shared: {existing: true}
  events-old: {delete: true}
