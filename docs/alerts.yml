# Prometheus alert rules for Spillway. docs/guides/monitoring.md shows the setup, and alerts_test.yml tests them.
groups:
  - name: spillway-subscriptions
    rules:
      # Every process reports the same problems, so these rules aggregate over the instances.
      - alert: SpillwaySubscriptionStuck
        expr: max by (job, topic, subscription, code) (spillway_subscription_problem{severity="error", code!~"retention|dropped|cursor_ahead"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations: &problem
          summary: "Subscription {{ $labels.subscription }} of {{ $labels.topic }} has the problem {{ $labels.code }}."
          description: "For the cause, run: spillway status {{ $labels.topic }} {{ $labels.subscription }}"
          runbook: "docs/guides/troubleshooting.md#{{ $labels.code }}"

      - alert: SpillwayMessagesAboutToBeDropped
        expr: max by (job, topic, subscription, code) (spillway_subscription_problem{severity="error", code="retention"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations: *problem

      - alert: SpillwaySubscriptionDelayed
        expr: max by (job, topic, subscription, code) (spillway_subscription_problem{severity="warning", code!~"paused|falling_behind|dead_letters|rate_limited|cursor_ahead|retention_held"}) == 1
        for: 30m
        labels: {severity: warning}
        annotations: *problem

      - alert: SpillwaySubscriptionLostMessages
        expr: max by (job, topic, subscription, code) (spillway_subscription_problem{severity="error", code="dropped"}) == 1
        labels: {severity: critical}
        annotations: *problem

      - alert: SpillwayFailoverLostMessages
        expr: max by (job) (spillway_failover_lost_messages) > 0
        labels: {severity: critical}
        annotations:
          summary: "A database failover has lost at least {{ $value }} acknowledged messages."
          description: "For their topics, IDs and times, run: spillway status"
          runbook: docs/guides/troubleshooting.md#failover_loss

      # This rule also fires after the repair, which usually happens between two scrapes.
      - alert: SpillwayCursorAhead
        expr: max by (job, topic, subscription, code) (spillway_subscription_problem{code="cursor_ahead"}) == 1
        labels: {severity: critical}
        annotations: *problem

      # The range bridges the moments in which a growing backlog shrinks.
      - alert: SpillwaySubscriptionFallingBehind
        expr: max by (job, topic, subscription, code) (max_over_time(spillway_subscription_problem{code="falling_behind"}[5m])) == 1
        for: 15m
        labels: {severity: warning}
        annotations: *problem

      # SpillwayDeadLetters reports new dead letters. This rule reports those that nobody has dealt with.
      - alert: SpillwayDeadLettersUnresolved
        expr: max by (job, topic, subscription, code) (spillway_subscription_problem{code="dead_letters"}) == 1
        for: 1h
        labels: {severity: warning}
        annotations: *problem

      - alert: SpillwaySubscriptionPaused
        expr: max by (job, topic, subscription, code) (spillway_subscription_problem{code="paused"}) == 1
        for: 2h
        labels: {severity: warning}
        annotations: *problem

      # The second condition covers a quiet queue, whose counter may get its series only after the first dead letter.
      - alert: SpillwayDeadLetters
        expr: |
          sum by (job, topic, subscription) (increase(spillway_subscription_dead_lettered_messages_total[15m])) > 0
            or sum by (job, topic, subscription) (
              spillway_subscription_dead_lettered_messages_total > 0 unless spillway_subscription_dead_lettered_messages_total offset 15m
            ) and on (job, topic, subscription) spillway_subscription_problem{code="dead_letters"}
        labels: {severity: warning}
        annotations:
          summary: "Subscription {{ $labels.subscription }} of {{ $labels.topic }} has moved messages to its dead-letter topic."
          runbook: docs/guides/redrive.md

      - alert: SpillwayMessagesDropped
        expr: sum by (job) (increase(spillway_dropped_unread_messages_total[15m])) > 0
        labels: {severity: critical}
        annotations:
          summary: Retention or an SNS subscriber has dropped messages that a subscription had not finished.
          runbook: docs/guides/troubleshooting.md#dropped

      # The rules above cannot see a subscription that cannot be read.
      - alert: SpillwayChecksFailing
        expr: max by (job) (spillway_metrics_failed_topics) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The status of some topics cannot be read. To list them, run: spillway status"
          runbook: docs/guides/troubleshooting.md#unreadable

      # One server that watches every topic is enough.
      - alert: SpillwayTopicsNotWatched
        expr: min by (job) (spillway_metrics_unwatched_topics) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "At least {{ $value }} topics have not been read for two minutes, so their problems may raise no alert."
          runbook: docs/reference/metrics.md#bounds

  - name: spillway-servers
    rules:
      # Change the job in these two rules if your scrape configuration uses another name.
      - alert: SpillwayDown
        expr: up{job="spillway"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook: &alerts docs/guides/monitoring.md#alerts

      - alert: SpillwayMissing
        expr: absent(up{job="spillway"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus has no Spillway server to scrape.
          runbook: *alerts

      - alert: SpillwayNotReady
        expr: spillway_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is running, but /readyz fails."
          runbook: *alerts

      # The second condition covers reads before the first scrape of a process.
      - alert: SpillwayDamagedRecords
        expr: |
          increase(spillway_damaged_record_reads_total[1h]) > 0
            or (spillway_damaged_record_reads_total > 0 unless spillway_damaged_record_reads_total offset 1h)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has read a damaged record. Its log names the record."
          runbook: docs/guides/backup-and-recovery.md#damaged-records

      - alert: SpillwayDiskNearlyFull
        expr: spillway_disk_free_bytes and spillway_disk_nearly_full == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has only {{ $value | humanize }}B free."
          description: "For the largest topics, run: spillway status"
          runbook: docs/guides/troubleshooting.md#disk_nearly_full

      # A full disk does not fail /readyz, so that consumers can drain the topics.
      - alert: SpillwayDiskFull
        expr: increase(spillway_disk_full_failures_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, and writes are failing."
          runbook: docs/guides/troubleshooting.md#disk_full

      # If Prometheus verifies the certificate, its scrapes fail too, and SpillwayDown fires instead.
      - alert: SpillwayCertificateInvalid
        expr: spillway_tls_certificate_invalid == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} has expired or is not valid yet."
          runbook: docs/guides/troubleshooting.md#certificate_invalid

      - alert: SpillwayCertificateExpiring
        expr: (spillway_tls_certificate_expiry_timestamp_seconds - time()) and spillway_tls_certificate_expiring == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          runbook: docs/guides/troubleshooting.md#certificate_expiring

      - alert: SpillwayServerErrors
        expr: |
          sum by (job, instance) (rate(spillway_http_requests_total{status=~"5..", route!~"/readyz|/healthz|/metrics"}[5m]))
            / sum by (job, instance) (rate(spillway_http_requests_total{route!~"/readyz|/healthz|/metrics"}[5m])) > 0.01
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.instance }} fail with a server error."
          runbook: *alerts

  - name: spillway-postgres
    rules:
      - alert: SpillwayPostgresDown
        expr: spillway_postgres_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use PostgreSQL."
          runbook: &failures docs/reference/failures.md#postgresql

      # The server keeps working until its open connections close.
      - alert: SpillwayPostgresCannotConnect
        expr: spillway_postgres_can_connect == 0 and spillway_postgres_up == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot open new connections to PostgreSQL. Has a password or certificate changed?"
          runbook: docs/guides/postgresql.md#change-a-password-or-certificate

      - alert: SpillwayPostgresDiskFull
        expr: sum by (job) (increase(spillway_postgres_disk_full_failures_total[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: The disk of PostgreSQL is full, so writes that need more space fail.
          runbook: *failures

      - alert: SpillwayClockOffset
        expr: abs(spillway_postgres_clock_offset_seconds) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the database's by {{ $value | humanize }} s. Beyond 60 s it stops serving."
          runbook: *failures

      - alert: SpillwayBucketDown
        expr: spillway_bucket_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use its bucket."
          runbook: *failures

      - alert: SpillwayPostgresConnectionLimit
        expr: increase(spillway_postgres_refused_connections_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "PostgreSQL or its pooler refuses connections of {{ $labels.instance }}, which therefore works with a smaller pool."
          runbook: docs/guides/postgresql.md#connection-limits

      # Remove this rule if the database's storage is replicated instead.
      - alert: SpillwayPostgresNotSynchronous
        expr: max by (job) (spillway_postgres_synchronous_replication) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: PostgreSQL has no synchronous standby, so a failover can lose acknowledged messages.
          runbook: *failures

      - alert: SpillwayPostgresPoolExhausted
        expr: avg_over_time(spillway_postgres_pool_connections_in_use[5m]) / spillway_postgres_pool_max_connections > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses nearly all connections of its pool."
          runbook: &postgres docs/guides/monitoring.md#postgresql

      - alert: SpillwayPostgresOldTransaction
        expr: max by (job, kind, holder) (spillway_postgres_vacuum_holder_age_seconds) > 600
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Vacuum has been held back for more than 10 minutes by {{ $labels.holder }}, which slows busy topics down.
          runbook: docs/guides/postgresql.md#vacuum

  - name: spillway-outboxes
    rules:
      # The rules below cannot see an outbox that no server can read.
      - alert: SpillwayOutboxUnavailable
        expr: spillway_outbox_up == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use the outbox in {{ $labels.outbox }}. For the cause, run: spillway status"
          runbook: &outbox docs/guides/outbox.md#problems

      - alert: SpillwayOutboxStopped
        expr: max by (job, outbox) (spillway_outbox_stopped) == 1
        labels: {severity: critical}
        annotations:
          summary: "The outbox in {{ $labels.outbox }} has detected a restore, and sends nothing until it is resumed."
          runbook: docs/guides/outbox.md#restores

      - alert: SpillwayOutboxStalled
        expr: max by (job, outbox) (spillway_outbox_oldest_message_age_seconds unless spillway_outbox_stopped == 1) > 60
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A row of the outbox in {{ $labels.outbox }} has waited for {{ $value | humanizeDuration }}."
          runbook: *outbox

      - alert: SpillwayOutboxBacklog
        expr: max by (job, outbox) (spillway_outbox_backlog_messages) > 50000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} rows wait in the outbox in {{ $labels.outbox }}."
          runbook: *outbox

      - alert: SpillwayOutboxRejectedRows
        expr: max by (job, outbox) (spillway_outbox_rejected_messages) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The outbox in {{ $labels.outbox }} has rows that could not be sent. To list them, run: spillway outbox rejected"
          runbook: docs/guides/outbox.md#rejected-rows

  - name: spillway-ownership
    rules:
      # Forwarding includes the wait for the owner's commit. Raise the threshold if --commit-interval exceeds 250ms.
      - alert: SpillwayForwardingSlow
        expr: histogram_quantile(0.5, sum by (job, instance, le) (rate(spillway_peer_call_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Most requests that {{ $labels.instance }} forwards to other servers take more than half a second."
          runbook: docs/guides/troubleshooting.md#a-slow-server

      # A slow server receives no more calls, so the rule above misses it. The range bridges the attempts to use it again.
      - alert: SpillwayPeerSlow
        expr: max by (job) (max_over_time(spillway_slow_peers[2m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A server is so slow that others have stopped forwarding to it."
          description: "For its address, run: spillway servers"
          runbook: docs/guides/troubleshooting.md#a-slow-server
