# Prometheus alert rules for Spillway. docs/guides/monitoring.md shows the setup, and alerts_test.yml tests them.
groups:
  - name: spillway-subscriptions
    rules:
      # The server judges the harm, so these two rules need no thresholds: set a subscription's max_latency instead.
      # They leave out the instance and the code, so that an incident stays one alert when its explanation changes.
      # The range bridges short gaps. A repaired cursor_ahead is a warning, but may have skipped messages.
      - alert: SpillwaySubscriptionError
        expr: |
          max by (job, topic, subscription) (
            max_over_time(spillway_subscription_problem{severity="error"}[2m]) or spillway_subscription_problem{code="cursor_ahead"}
          )
        for: 4m
        labels: {severity: critical}
        annotations:
          summary: "Messages of subscription {{ $labels.subscription }} of {{ $labels.topic }} are lost, about to be lost, or late."
          description: &status "For the cause, run: spillway status {{ $labels.topic }} {{ $labels.subscription }}"
          runbook: &problems docs/guides/troubleshooting.md#problems

      - alert: SpillwaySubscriptionWarning
        expr: |
          max by (job, topic, subscription) (max_over_time(spillway_subscription_problem{severity="warning", code!="cursor_ahead"}[2m]))
            unless on (job, topic, subscription) (
              max_over_time(spillway_subscription_problem{severity="error"}[2m]) or spillway_subscription_problem{code="cursor_ahead"}
            )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Messages of subscription {{ $labels.subscription }} of {{ $labels.topic }} are dead-lettered, at risk, or late."
          description: *status
          runbook: *problems

      - alert: SpillwayFailoverLostMessages
        expr: max by (job) (spillway_failover_lost_messages) > 0
        labels: {severity: critical}
        annotations:
          summary: "A database failover has lost at least {{ $value }} acknowledged messages."
          description: "For their topics, IDs and times, run: spillway status"
          runbook: docs/guides/troubleshooting.md#failover_loss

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

      # After a long downtime, work is overdue until the leader has caught up.
      - alert: SpillwayWorkOverdue
        expr: max by (job, work) (spillway_work_overdue) == 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Background work is overdue: {{ $labels.work }}."
          runbook: docs/guides/troubleshooting.md#work_overdue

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

      # A start uploads the whole data folder, and the lag grows meanwhile. Raise `for` if that takes longer.
      - alert: SpillwayBackupBehind
        expr: spillway_backup_lag_seconds >= 30 unless on (job, instance) spillway_backup_problem{code="backup_foreign"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The backup of {{ $labels.instance }} lacks the changes of the last {{ $value | humanizeDuration }}."
          description: "For the cause, run: spillway status"
          runbook: docs/guides/troubleshooting.md#backup_behind

      - alert: SpillwayBackupBroken
        expr: spillway_backup_problem{code=~"backup_foreign|backup_conflict|backup_incomplete"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The backup of {{ $labels.instance }} has the problem {{ $labels.code }}."
          runbook: "docs/guides/troubleshooting.md#{{ $labels.code }}"

      # The server tries once an hour, so a single failure raises no alert.
      - alert: SpillwayBackupCleanupFailing
        expr: spillway_backup_problem{code="backup_cleanup_failing"} == 1
        for: 90m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot delete the old files of its backup."
          runbook: docs/guides/troubleshooting.md#backup_cleanup_failing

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
          summary: "The outbox in {{ $labels.outbox }} has detected a failover or a restore, and sends nothing until it is resumed."
          runbook: docs/guides/outbox.md#restores

      - alert: SpillwayOutboxPossibleRepeats
        expr: max by (job, outbox) (spillway_outbox_possible_repeats) == 1
        labels: {severity: warning}
        annotations:
          summary: "The outbox in {{ $labels.outbox }} has continued after a failover or a restore, and may have repeated messages."
          runbook: docs/guides/outbox.md#failovers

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
