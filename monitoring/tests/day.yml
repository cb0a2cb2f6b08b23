# promtool test rules monitoring/tests/*.yml
# Each alert once as it shall fire. The first test is a night: one database sleeps, nobody is there, and nothing fires.
rule_files: [../rules/ogelbase.yml]
evaluation_interval: 1m

tests:
  - name: everybody sleeps
    interval: 1m
    input_series:
      - {series: 'up{job="safekeeper",instance="1"}', values: 1x180}
      - {series: 'up{job="safekeeper",instance="2"}', values: 1x180}
      - {series: 'up{job="safekeeper",instance="3"}', values: 1x180}
      - {series: 'up{job="pageserver",instance="p"}', values: 1x180}
      - {series: 'up{job="control-plane",instance="c"}', values: 1x180}
      - {series: 'up{job="host",instance="h"}', values: 1x180}
      # It falls asleep after ten minutes: Prometheus has one failed question, and then no target any more.
      - {series: 'up{job="postgres",instance="ep"}', values: 1x10 0 stale}
      - {series: 'pg_up{job="postgres",instance="ep",name="shop/main"}', values: 1x10 stale}
      - {series: 'pg_stat_database_numbackends{job="postgres",instance="ep",name="shop/main",datname="shop"}', values: 99x10 stale}
      - {series: 'pg_settings_max_connections{job="postgres",instance="ep",name="shop/main"}', values: 100x10 stale}
      - {series: 'pg_stat_database_deadlocks{job="postgres",instance="ep",name="shop/main",datname="shop"}', values: 0x10 stale}
      - {series: 'pg_stat_database_xact_commit{job="postgres",instance="ep",name="shop/main",datname="shop"}', values: 0+60x10 stale}
      - {series: 'pg_stat_database_xact_rollback{job="postgres",instance="ep",name="shop/main",datname="shop"}', values: 0x10 stale}
      - {series: 'ogel_compute_commit_lsn_bytes{instance="ep",name="shop/main"}', values: 900000000x10 stale}
      - {series: 'ogel_compute_pageserver_last_record_lsn_bytes{instance="ep",name="shop/main"}', values: 900000000x10 stale}
      - {series: 'ogel_database_state{endpoint="ep",name="shop/main",state="awake"}', values: 1x10 stale}
      - {series: 'ogel_database_state{endpoint="ep",name="shop/main",state="asleep"}', values: _x10 1x180}
      - {series: 'ogel_wake_seconds_bucket{phase="total",le="0.5"}', values: 4x180}
      - {series: 'ogel_wake_seconds_bucket{phase="total",le="+Inf"}', values: 4x180}
      # Reports hold its replica up now and then.
      - {series: 'ogel_replica_lag_seconds{project="pr",endpoint="ep-2",name="shop/main"}', values: 30x10 90 0x169}
      - {series: ogel_wake_failures_total, values: 0x180}
      - {series: ogel_restore_drill_age_seconds, values: 2592000+60x180}
      - {series: 'ogel_awake_seconds_total{reason="after_use"}', values: 0+60x10 600x180}
      - {series: 'ogel_planned_wakes_total{result="unused"}', values: 1x180}
      - {series: 'ogel_host_available_bytes{instance="h"}', values: 8000000000x180}
      - {series: 'ogel_host_memory_bytes{instance="h"}', values: 10000000000x180}
      - {series: 'ogel_host_disk_free_bytes{instance="h"}', values: 60000000000x180}
      - {series: 'ogel_host_disk_bytes{instance="h"}', values: 100000000000x180}
      - {series: 'safekeeper_refused_timelines{instance="1"}', values: 0x180}
      - {series: 'safekeeper_timelines_out_of_space{instance="1"}', values: 0x180}
      - {series: 'safekeeper_archive_waiting_segments{instance="1"}', values: 0x180}
      - {series: 'safekeeper_archive_uploaded_bytes_total{instance="1"}', values: 5x180}
      - {series: 'pageserver_damaged_pages_total{instance="p"}', values: 0x180}
      - {series: 'pageserver_stopped_timelines_total{instance="p"}', values: 0x180}
      - {series: 'object_store_moved_bytes_total{job="control-plane",operation="put"}', values: 5x180}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"}) or vector(0)', eval_time: 5m, exp_samples: [{labels: '{}', value: 0}]}
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 12m, exp_samples: [{labels: '{}', value: 0}]}
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 170m, exp_samples: [{labels: '{}', value: 0}]}

  - name: one safekeeper away, then two
    interval: 1m
    input_series:
      - {series: 'up{job="safekeeper",instance="1"}', values: 0x30}
      - {series: 'up{job="safekeeper",instance="2"}', values: 1x10 0x20}
      - {series: 'up{job="safekeeper",instance="3"}', values: 1x30}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 9m
        exp_samples: [{labels: 'ALERTS{alertname="SafekeeperAway",alertstate="firing",job="safekeeper",instance="1",severity="warning"}', value: 1}]
      - expr: ALERTS{alertname="QuorumGone",alertstate="firing"}
        eval_time: 13m
        exp_samples: [{labels: 'ALERTS{alertname="QuorumGone",alertstate="firing",severity="critical"}', value: 1}]

  - name: services
    interval: 1m
    input_series:
      - {series: 'up{job="pageserver",instance="p"}', values: 0x30}
      - {series: 'ogel_known_pageserver{number="1",address="p",state="lost"}', values: 1x30}
      - {series: 'ogel_known_pageserver{number="2",address="q",state="drained"}', values: 1x30}
      - {series: ogel_project_move_age_seconds, values: 3000+60x30}
      - {series: 'safekeeper_refused_timelines{instance="1"}', values: 0x5 1x30}
      - {series: 'safekeeper_timelines_out_of_space{instance="2"}', values: 0x5 3x30}
      - {series: 'ogel_host_disk_free_bytes{instance="h"}', values: 9x30}
      - {series: 'ogel_host_disk_bytes{instance="h"}', values: 100x30}
      - {series: 'ogel_compute_commit_lsn_bytes{instance="ep",name="shop/main"}', values: 900000000x30}
      - {series: 'ogel_compute_pageserver_last_record_lsn_bytes{instance="ep",name="shop/main"}', values: 600000000x30}
      - {series: 'safekeeper_archive_waiting_segments{instance="1"}', values: 7x30}
      - {series: 'safekeeper_archive_uploaded_bytes_total{instance="1"}', values: 5x30}
      - {series: 'object_store_errors_total{job="control-plane",operation="put",kind="timeout"}', values: 0+3x30}
      - {series: ogel_restore_drill_age_seconds, values: 3023940+60x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="ServiceAway"}', value: 1}
          - {labels: '{alertname="PageserverNotWell"}', value: 1}
          - {labels: '{alertname="MoveHangs"}', value: 1}
          - {labels: '{alertname="DamagedData"}', value: 1}
          - {labels: '{alertname="NoRoom"}', value: 1}
          - {labels: '{alertname="DiskFillsUp"}', value: 1}
          - {labels: '{alertname="PageserverBehind"}', value: 1}
          - {labels: '{alertname="ObjectStoreBehind"}', value: 1}
          - {labels: '{alertname="CatalogNotCopied"}', value: 1}
          - {labels: '{alertname="RestoreNotProven"}', value: 1}

  - name: health
    interval: 1m
    input_series:
      - {series: 'ogel_health_finding{status="failed",check="quorum",subject="cluster"}', values: 1x30}
      - {series: 'ogel_health_finding{status="warning",check="cron",subject="shop/main",project="pr"}', values: 1x30}
      - {series: 'ogel_health_finding{status="warning",check="budget",subject="shop",project="pr"}', values: 1x30}
      - {series: 'pg_database_wraparound_age_datfrozenxid_seconds{name="shop/main",datname="shop"}', values: 1200000000x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="ClusterUnhealthy"}', value: 1}
          - {labels: '{alertname="ClusterWarnings"}', value: 2}
          - {labels: '{alertname="TransactionIdWraparound"}', value: 1}

  - name: wakes
    interval: 1m
    input_series:
      - {series: 'ogel_wake_seconds_bucket{phase="total",le="0.5"}', values: 0+1x40}
      - {series: 'ogel_wake_seconds_bucket{phase="total",le="2"}', values: 0+2x40}
      - {series: 'ogel_wake_seconds_bucket{phase="total",le="+Inf"}', values: 0+2x40}
      - {series: ogel_wake_failures_total, values: 0+1x40}
      - {series: 'ogel_database_trouble_seconds{project="pr",endpoint="ep",name="shop/main"}', values: 0+60x40}
      - {series: 'ogel_host_available_bytes{instance="h"}', values: 1x40}
      - {series: 'ogel_host_memory_bytes{instance="h"}', values: 10x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SlowWakes"}', value: 1}
          - {labels: '{alertname="FailingWakes"}', value: 1}
          - {labels: '{alertname="DatabaseDoesNotStart"}', value: 1}
          - {labels: '{alertname="HostShortOfMemory"}', value: 1}

  - name: databases
    interval: 1m
    input_series:
      - {series: 'ogel_replica_lag_seconds{project="pr",endpoint="ep-2",name="shop/main"}', values: 0+60x30}
      - {series: 'pg_up{instance="ep",name="shop/main"}', values: 0x30}
      - {series: 'pg_stat_database_numbackends{instance="ep",name="shop/main",datname="shop"}', values: 50x30}
      - {series: 'pg_stat_database_numbackends{instance="ep",name="shop/main",datname="postgres"}', values: 40x30}
      - {series: 'pg_settings_max_connections{instance="ep",name="shop/main"}', values: 100x30}
      - {series: 'pg_stat_database_deadlocks{instance="ep",name="shop/main",datname="shop"}', values: 0+8x30}
      - {series: 'pg_stat_database_xact_commit{instance="ep",name="shop/main",datname="shop"}', values: 0+600x30}
      - {series: 'pg_stat_database_xact_rollback{instance="ep",name="shop/main",datname="shop"}', values: 0+100x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="ReplicaBehind"}', value: 1}
          - {labels: '{alertname="PostgresDown"}', value: 1}
          - {labels: '{alertname="ConnectionsRunOut"}', value: 1}
          - {labels: '{alertname="Deadlocks"}', value: 1}
          - {labels: '{alertname="Rollbacks"}', value: 1}
