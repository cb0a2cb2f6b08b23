# `runbook` is the place in the documentation that says what to do. ../tests has each alert fire once, and all of them silent while databases sleep.
groups:
  - name: health
    rules:
      - alert: ClusterUnhealthy
        expr: ogel_health_finding{status="failed"}
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.subject }} fails the check {{ $labels.check }}. `ogel status` shows the cause and the remedy"
          runbook: docs/monitoring.md#cluster-health
      - alert: ClusterWarnings
        expr: ogel_health_finding{status="warning"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.subject }} has a warning from the check {{ $labels.check }}. `ogel status` shows the remedy"
          runbook: docs/monitoring.md#cluster-health
      - alert: TransactionIdWraparound
        expr: pg_database_wraparound_age_datfrozenxid_seconds > 1e9 or pg_database_wraparound_age_datminmxid_seconds > 1e9
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }}, database {{ $labels.datname }}, has used half of the IDs that it can use without freezing"
          runbook: docs/monitoring.md#cluster-health

  - name: storage
    rules:
      - alert: SafekeeperAway
        expr: up{job="safekeeper"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Safekeeper {{ $labels.instance }} is unreachable. Commits continue, but would block if another safekeeper failed
          runbook: docs/troubleshooting.md#lost-safekeeper
      - alert: QuorumGone
        expr: 2 * sum(up{job="safekeeper"}) < count(up{job="safekeeper"})
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: Commits are blocked because a majority of safekeepers is unreachable
          runbook: docs/troubleshooting.md#two-lost-safekeepers
      - alert: ServiceAway
        expr: up{job=~"pageserver|control-plane|proxy|host"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The {{ $labels.job }} {{ $labels.instance }} is unreachable
          runbook: docs/troubleshooting.md#a-service-is-unavailable
      - alert: PageserverNotWell
        expr: ogel_known_pageserver{state=~"silent|lost|twin"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Pageserver {{ $labels.number }} at {{ $labels.address }} has the state {{ $labels.state }}"
          runbook: docs/high-availability.md#pageserver-states
      - alert: MoveHangs
        expr: ogel_project_move_age_seconds > 3600
        labels: {severity: warning}
        annotations:
          summary: A project has been moving for an hour. `ogel pageserver list` shows what the move is waiting for
          runbook: docs/coordination.md#pageserver-moves
      - alert: DamagedData
        expr: safekeeper_refused_timelines > 0 or increase(pageserver_damaged_pages_total[1h]) > 0 or pageserver_stopped_timelines_total > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found corrupt or unusable data and refuses to serve it"
          runbook: docs/troubleshooting.md#data-corruption
      - alert: NoRoom
        expr: safekeeper_timelines_out_of_space > 0
        labels: {severity: critical}
        annotations:
          summary: Safekeeper {{ $labels.instance }} has no disk space or quota left for the WAL of {{ $value }} branches
          runbook: docs/troubleshooting.md#full-disk
      - alert: DiskFillsUp
        expr: >-
          ogel_host_disk_free_bytes / ogel_host_disk_bytes < 0.1
          or (predict_linear(ogel_host_disk_free_bytes[6h], 86400) < 0 and ogel_host_disk_free_bytes offset 3h
          and ogel_host_disk_free_bytes / ogel_host_disk_bytes < 0.5)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The disk of host {{ $labels.instance }} has less than 10% free, or will be full within a day
          runbook: docs/troubleshooting.md#full-disk
      - alert: PageserverBehind
        expr: >-
          ogel_compute_commit_lsn_bytes - ogel_compute_pageserver_last_record_lsn_bytes > 256e6
          and ogel_compute_pageserver_last_record_lsn_bytes > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The pageserver lags {{ $value | humanize1024 }}B behind the WAL of {{ $labels.name }}, so writes are throttled
          runbook: docs/troubleshooting.md#slow-commits
      - alert: ObjectStoreBehind
        expr: min(safekeeper_archive_waiting_segments) > 0 and sum(increase(safekeeper_archive_uploaded_bytes_total[5m])) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: WAL archiving has stalled. Segments are pending, but none was uploaded in 5 minutes
          runbook: docs/troubleshooting.md#object-store-outage
      - alert: CatalogNotCopied
        expr: >-
          sum(increase(object_store_errors_total{job="control-plane",operation="put",kind!="conflict"}[5m])) > 0
          unless sum(increase(object_store_moved_bytes_total{job="control-plane",operation="put"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The control plane cannot upload its catalog to the object store, and refuses changes to projects
          runbook: docs/troubleshooting.md#object-store-outage
      - alert: RestoreNotProven
        expr: ogel_restore_drill_age_seconds > 35 * 86400
        labels: {severity: warning}
        annotations:
          summary: No restore test has passed for {{ $value | humanizeDuration }}. Recovery is unverified
          runbook: docs/backup.md#restore-tests

  - name: wakes
    rules:
      - alert: SlowWakes
        expr: histogram_quantile(0.95, sum by (le) (rate(ogel_wake_seconds_bucket{phase="total"}[10m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p95 latency of resuming a compute is {{ $value | humanizeDuration }}
          runbook: docs/troubleshooting.md#computes-start-slowly-or-fail-to-start
      - alert: FailingWakes
        expr: increase(ogel_wake_failures_total[5m]) > 2
        labels: {severity: critical}
        annotations:
          summary: Computes are failing to start, and their clients are refused
          runbook: docs/troubleshooting.md#computes-start-slowly-or-fail-to-start
      - alert: DatabaseDoesNotStart
        expr: ogel_database_trouble_seconds > 30
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.name }} fails to start. `ogel project why {{ $labels.project }}` shows the cause and the remedy"
          runbook: docs/troubleshooting.md#computes-start-slowly-or-fail-to-start
      - alert: HostShortOfMemory
        expr: ogel_host_available_bytes / ogel_host_memory_bytes < 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Host {{ $labels.instance }} has {{ $value | humanizePercentage }} of its memory left for more databases
          runbook: docs/troubleshooting.md#too-many-running-computes
      - alert: IdleDatabasesAwake
        expr: >-
          sum(rate(ogel_awake_seconds_total{reason=~"after_use|habit|expected|heartbeat"}[1h])) > 10
          and sum(rate(ogel_awake_seconds_total{reason=~"after_use|habit|expected|heartbeat"}[1h]))
          > 2 * sum(rate(ogel_awake_seconds_total{reason=~"after_use|habit|expected|heartbeat"}[1h] offset 1w))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} databases are running but idle, more than twice as many as at this hour a week ago"
          runbook: docs/troubleshooting.md#too-many-running-computes
      - alert: UselessPredictions
        expr: >-
          sum(increase(ogel_planned_wakes_total{result="unused"}[1d])) > 10
          and sum(increase(ogel_planned_wakes_total{result="unused"}[1d])) > 0.5 * sum(increase(ogel_planned_wakes_total[1d]))
        for: 1h
        labels: {severity: info}
        annotations:
          summary: Most databases that were resumed for predicted use in the last day were not used
          runbook: docs/troubleshooting.md#too-many-running-computes

  # Only databases that are awake have these metrics.
  - name: databases
    rules:
      - alert: ReplicaBehind
        # A query holds replay up for 30 s at most, unless the replica's settings allow more.
        expr: ogel_replica_lag_seconds > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The replica {{ $labels.endpoint }} of {{ $labels.name }} is {{ $value | humanizeDuration }} behind. `ogel replica list -p {{ $labels.project }}` shows any query that blocks replay
          runbook: docs/replicas.md#replication-lag
      - alert: PostgresDown
        expr: pg_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.name }} is running, but PostgreSQL is not responding"
          runbook: docs/troubleshooting.md#a-database-is-unresponsive-or-reports-errors
      - alert: ConnectionsRunOut
        expr: sum by (instance, name) (pg_stat_database_numbackends) / on (instance, name) pg_settings_max_connections > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} uses {{ $value | humanizePercentage }} of max_connections"
          runbook: docs/troubleshooting.md#a-database-is-unresponsive-or-reports-errors
      - alert: Deadlocks
        expr: 60 * rate(pg_stat_database_deadlocks[5m]) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }}, database {{ $labels.datname }}, has {{ $value | humanize }} deadlocks per minute"
          runbook: docs/troubleshooting.md#a-database-is-unresponsive-or-reports-errors
      - alert: Rollbacks
        expr: >-
          rate(pg_stat_database_xact_rollback[5m]) > 0.1 * (rate(pg_stat_database_xact_commit[5m]) + rate(pg_stat_database_xact_rollback[5m]))
          and rate(pg_stat_database_xact_rollback[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }}, database {{ $labels.datname }}, rolls back more than 10% of its transactions"
          runbook: docs/troubleshooting.md#a-database-is-unresponsive-or-reports-errors
