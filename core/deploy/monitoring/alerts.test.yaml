# Unit tests of alerts.yaml, for `promtool test rules`. Each alert has a case in which it fires and one in which
# it does not. Samples are one minute apart.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: ChronikNotScraped fires
    interval: 1m
    input_series:
      - {series: 'up{job="kafka", instance="n1"}', values: '1x30'}
    alert_rule_test:
      - alertname: ChronikNotScraped
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: >-
                Prometheus has no scrape job with "chronik" in its name, so no alert reports a chronik node
                that is down.
              runbook: core/docs/monitoring.md#chroniknotscraped
  - name: ChronikNotScraped does not fire if the name of a job contains chronik
    interval: 1m
    input_series:
      - {series: 'up{job="streaming/chronik", instance="n1"}', values: '1x30'}
    alert_rule_test:
      - {alertname: ChronikNotScraped, eval_time: 11m, exp_alerts: []}

  - name: ChronikNodeDown fires
    interval: 1m
    input_series:
      - {series: 'up{job="chronik", instance="n1"}', values: '1 0x10'}
      - {series: 'up{job="chronik", instance="n2"}', values: '1x10'}
      - {series: 'up{job="other", instance="other"}', values: '0x10'}
    alert_rule_test:
      - alertname: ChronikNodeDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, job: chronik, instance: n1}
            exp_annotations:
              summary: Prometheus cannot scrape chronik node n1.
              runbook: core/docs/monitoring.md#chroniknodedown
  - name: ChronikNodeDown does not fire during a quick restart
    interval: 1m
    input_series:
      - {series: 'up{job="chronik", instance="n1"}', values: '1 0 0 1x10'}
    alert_rule_test:
      - {alertname: ChronikNodeDown, eval_time: 2m, exp_alerts: []}

  - name: ChronikNodeFenced fires
    interval: 1m
    input_series:
      - {series: 'chronik_fenced_brokers{job="chronik", instance="n1"}', values: '0 1x10'}
      - {series: 'chronik_fenced_brokers{job="chronik", instance="n2"}', values: '0 1x10'}
    alert_rule_test:
      - alertname: ChronikNodeFenced
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik}
            exp_annotations:
              summary: The controller of chronik cluster chronik cannot reach 1 of its nodes.
              runbook: core/docs/monitoring.md#chroniknodefenced
  - name: ChronikNodeFenced does not fire during a quick restart
    interval: 1m
    input_series:
      - {series: 'chronik_fenced_brokers{job="chronik", instance="n1"}', values: '0 1 1 0x10'}
    alert_rule_test:
      - {alertname: ChronikNodeFenced, eval_time: 2m, exp_alerts: []}

  - name: ChronikNodeRestarting fires
    interval: 1m
    input_series:
      - {series: 'chronik_uptime_seconds{job="chronik", instance="n1"}', values: '600 10 70 10 70 10 70'}
    alert_rule_test:
      - alertname: ChronikNodeRestarting
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1}
            exp_annotations:
              summary: chronik node n1 has restarted 3 times in 30 minutes.
              runbook: core/docs/monitoring.md#chroniknoderestarting
  - name: ChronikNodeRestarting does not fire after an upgrade and its rollback
    interval: 1m
    input_series:
      - {series: 'chronik_uptime_seconds{job="chronik", instance="n1"}', values: '600 10 70 10+60x5'}
    alert_rule_test:
      - {alertname: ChronikNodeRestarting, eval_time: 6m, exp_alerts: []}

  - name: ChronikShardDown fires
    interval: 1m
    input_series:
      - {series: 'chronik_shard_up{job="chronik", instance="n1", shard="0"}', values: '1x10'}
      - {series: 'chronik_shard_up{job="chronik", instance="n1", shard="1"}', values: '1 0x10'}
    alert_rule_test:
      - alertname: ChronikShardDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: chronik, instance: n1, shard: '1'}
            exp_annotations:
              summary: Shard 1 of chronik node n1 does not respond.
              runbook: core/docs/monitoring.md#chroniksharddown
  - name: ChronikShardDown does not fire after one missed scrape
    interval: 1m
    input_series:
      - {series: 'chronik_shard_up{job="chronik", instance="n1", shard="0"}', values: '1 0 1x10'}
    alert_rule_test:
      - {alertname: ChronikShardDown, eval_time: 1m, exp_alerts: []}

  - name: ChronikActiveControllerCount fires
    interval: 1m
    input_series:
      - {series: 'chronik_active_controller{job="chronik", instance="n1"}', values: '1 0x10'}
      - {series: 'chronik_active_controller{job="chronik", instance="n2"}', values: '0x10'}
    alert_rule_test:
      - alertname: ChronikActiveControllerCount
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: chronik}
            exp_annotations:
              summary: chronik cluster chronik has 0 active controllers instead of one.
              runbook: core/docs/monitoring.md#chronikactivecontrollercount
  - name: ChronikActiveControllerCount does not fire with two clusters that each have one
    interval: 1m
    input_series:
      - {series: 'chronik_active_controller{job="chronik", instance="n1"}', values: '1x10'}
      - {series: 'chronik_active_controller{job="chronik", instance="n2"}', values: '0x10'}
      - {series: 'chronik_active_controller{job="chronik-2", instance="n3"}', values: '1x10'}
    alert_rule_test:
      - {alertname: ChronikActiveControllerCount, eval_time: 3m, exp_alerts: []}

  - name: ChronikOfflinePartitions fires
    interval: 1m
    input_series:
      - {series: 'chronik_offline_partitions{job="chronik", instance="n1"}', values: '0 2x30'}
      - {series: 'chronik_offline_partitions{job="chronik", instance="n2"}', values: '0x30'}
    alert_rule_test:
      - alertname: ChronikOfflinePartitions
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: chronik, instance: n1}
            exp_annotations:
              summary: 2 replicas on chronik node n1 have no leader or are corrupt.
              runbook: core/docs/monitoring.md#chronikofflinepartitions
  - name: ChronikOfflinePartitions does not fire during a leader election
    interval: 1m
    input_series:
      - {series: 'chronik_offline_partitions{job="chronik", instance="n1"}', values: '0 2 0x30'}
    alert_rule_test:
      - {alertname: ChronikOfflinePartitions, eval_time: 1m, exp_alerts: []}

  - name: ChronikUnderMinIsr fires
    interval: 1m
    input_series:
      - {series: 'chronik_under_min_isr_partitions{job="chronik", instance="n1"}', values: '0 2x30'}
      - {series: 'chronik_under_min_isr_partitions{job="chronik", instance="n2"}', values: '0x30'}
    alert_rule_test:
      - alertname: ChronikUnderMinIsr
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: chronik, instance: n1}
            exp_annotations:
              summary: >-
                2 partitions led by chronik node n1 reject writes with acks=all, because too few replicas are
                in sync.
              runbook: core/docs/monitoring.md#chronikunderminisr
  - name: ChronikUnderMinIsr does not fire during a leader election
    interval: 1m
    input_series:
      - {series: 'chronik_under_min_isr_partitions{job="chronik", instance="n1"}', values: '0 2 0x30'}
    alert_rule_test:
      - {alertname: ChronikUnderMinIsr, eval_time: 1m, exp_alerts: []}

  - name: ChronikUnderReplicatedPartitions fires
    interval: 1m
    input_series:
      - {series: 'chronik_under_replicated_partitions{job="chronik", instance="n1"}', values: '0 2x30'}
      - {series: 'chronik_under_replicated_partitions{job="chronik", instance="n2"}', values: '0x30'}
    alert_rule_test:
      - alertname: ChronikUnderReplicatedPartitions
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1}
            exp_annotations:
              summary: 2 partitions led by chronik node n1 have a replica that is not in sync.
              runbook: core/docs/monitoring.md#chronikunderreplicatedpartitions
  - name: ChronikUnderReplicatedPartitions does not fire if the replicas catch up in time
    interval: 1m
    input_series:
      - {series: 'chronik_under_replicated_partitions{job="chronik", instance="n1"}', values: '0 2x8 0x30'}
    alert_rule_test:
      - {alertname: ChronikUnderReplicatedPartitions, eval_time: 9m, exp_alerts: []}

  - name: ChronikCorruptPartitions fires
    interval: 1m
    input_series:
      - {series: 'chronik_damaged_partitions{job="chronik", instance="n1"}', values: '0 2x30'}
      - {series: 'chronik_damaged_partitions{job="chronik", instance="n2"}', values: '0x30'}
    alert_rule_test:
      - alertname: ChronikCorruptPartitions
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: chronik, instance: n1}
            exp_annotations:
              summary: 2 replicas on chronik node n1 are corrupt or have lost data.
              runbook: core/docs/monitoring.md#chronikcorruptpartitions
  - name: ChronikCorruptPartitions does not fire if the replicas are restored at once
    interval: 1m
    input_series:
      - {series: 'chronik_damaged_partitions{job="chronik", instance="n1"}', values: '0 2 0x30'}
    alert_rule_test:
      - {alertname: ChronikCorruptPartitions, eval_time: 1m, exp_alerts: []}

  - name: ChronikUncompactablePartitions fires
    interval: 1m
    input_series:
      - {series: 'chronik_uncompactable_partitions{job="chronik", instance="n1", shard="0"}', values: '1x10'}
      - {series: 'chronik_uncompactable_partitions{job="chronik", instance="n1", shard="1"}', values: '2x10'}
    alert_rule_test:
      - alertname: ChronikUncompactablePartitions
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1}
            exp_annotations:
              summary: 3 partitions on chronik node n1 cannot be compacted and keep growing.
              runbook: core/docs/monitoring.md#chronikuncompactablepartitions
  - name: ChronikUncompactablePartitions does not fire while compaction works
    interval: 1m
    input_series:
      - {series: 'chronik_uncompactable_partitions{job="chronik", instance="n1", shard="0"}', values: '0x10'}
    alert_rule_test:
      - {alertname: ChronikUncompactablePartitions, eval_time: 6m, exp_alerts: []}

  - name: ChronikWriteCacheLost fires
    interval: 1m
    input_series:
      - series: 'chronik_write_cache_lost_replicas_total{job="chronik", instance="n1", shard="0"}'
        values: '4x10'
      - {series: 'chronik_uptime_seconds{job="chronik", instance="n1"}', values: '10+60x10'}
    alert_rule_test:
      - alertname: ChronikWriteCacheLost
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1}
            exp_annotations:
              summary: 4 replicas on chronik node n1 lost their write cache when the machine failed.
              runbook: core/docs/monitoring.md#chronikwritecachelost
  - name: ChronikWriteCacheLost does not fire an hour after the start
    interval: 1m
    input_series:
      - series: 'chronik_write_cache_lost_replicas_total{job="chronik", instance="n1", shard="0"}'
        values: '4x70'
      - {series: 'chronik_uptime_seconds{job="chronik", instance="n1"}', values: '10+60x70'}
    alert_rule_test:
      - {alertname: ChronikWriteCacheLost, eval_time: 61m, exp_alerts: []}

  - name: ChronikDiskFull fires
    interval: 1m
    input_series:
      - {series: 'chronik_disk_free_bytes{job="chronik", instance="n1"}', values: '536870912x120'}
      - {series: 'chronik_disk_reserve_bytes{job="chronik", instance="n1"}', values: '1073741824x120'}
      - {series: 'chronik_disk_total_bytes{job="chronik", instance="n1"}', values: '107374182400x120'}
    alert_rule_test:
      - alertname: ChronikDiskFull
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: chronik, instance: n1}
            exp_annotations:
              summary: >-
                The data disk of chronik node n1 has reached disk_reserve, so Produce requests are rejected.
              runbook: core/docs/monitoring.md#chronikdiskfull
  - name: ChronikDiskFull does not fire above the reserve
    interval: 1m
    input_series:
      - {series: 'chronik_disk_free_bytes{job="chronik", instance="n1"}', values: '2147483648x120'}
      - {series: 'chronik_disk_reserve_bytes{job="chronik", instance="n1"}', values: '1073741824x120'}
      - {series: 'chronik_disk_total_bytes{job="chronik", instance="n1"}', values: '107374182400x120'}
    alert_rule_test:
      - {alertname: ChronikDiskFull, eval_time: 2m, exp_alerts: []}

  - name: ChronikDiskNearlyFull fires
    interval: 1m
    input_series:
      - {series: 'chronik_disk_free_bytes{job="chronik", instance="n1"}', values: '26843545600x120'}
      - {series: 'chronik_disk_reserve_bytes{job="chronik", instance="n1"}', values: '21474836480x120'}
      - {series: 'chronik_disk_total_bytes{job="chronik", instance="n1"}', values: '107374182400x120'}
    alert_rule_test:
      - alertname: ChronikDiskNearlyFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1}
            exp_annotations:
              summary: Only 5% of the data disk of chronik node n1 is free above disk_reserve.
              runbook: core/docs/monitoring.md#chronikdisknearlyfull
  - name: ChronikDiskNearlyFull does not fire with the same free space and a small reserve
    interval: 1m
    input_series:
      - {series: 'chronik_disk_free_bytes{job="chronik", instance="n1"}', values: '26843545600x120'}
      - {series: 'chronik_disk_reserve_bytes{job="chronik", instance="n1"}', values: '1073741824x120'}
      - {series: 'chronik_disk_total_bytes{job="chronik", instance="n1"}', values: '107374182400x120'}
    alert_rule_test:
      - {alertname: ChronikDiskNearlyFull, eval_time: 6m, exp_alerts: []}

  - name: ChronikDiskFillingUp fires
    interval: 1m
    input_series:
      - {series: 'chronik_disk_free_bytes{job="chronik", instance="n1"}', values: '42949672960-134217728x120'}
      - {series: 'chronik_disk_reserve_bytes{job="chronik", instance="n1"}', values: '1073741824x120'}
      - {series: 'chronik_disk_total_bytes{job="chronik", instance="n1"}', values: '107374182400x120'}
    alert_rule_test:
      - alertname: ChronikDiskFillingUp
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1}
            exp_annotations:
              summary: At its current rate, the data disk of chronik node n1 will be full within six hours.
              runbook: core/docs/monitoring.md#chronikdiskfillingup
  - name: ChronikDiskFillingUp does not fire if the space lasts for ten hours
    interval: 1m
    input_series:
      - {series: 'chronik_disk_free_bytes{job="chronik", instance="n1"}', values: '42949672960-67108864x120'}
      - {series: 'chronik_disk_reserve_bytes{job="chronik", instance="n1"}', values: '1073741824x120'}
      - {series: 'chronik_disk_total_bytes{job="chronik", instance="n1"}', values: '107374182400x120'}
    alert_rule_test:
      - {alertname: ChronikDiskFillingUp, eval_time: 40m, exp_alerts: []}

  - name: ChronikWalDiskNearlyFull fires
    interval: 1m
    input_series:
      - {series: 'chronik_wal_disk_free_bytes{job="chronik", instance="n1"}', values: '536870912x10'}
    alert_rule_test:
      - alertname: ChronikWalDiskNearlyFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1}
            exp_annotations:
              summary: The WAL disk of chronik node n1 has only 512MiB free.
              runbook: core/docs/monitoring.md#chronikwaldisknearlyfull
  - name: ChronikWalDiskNearlyFull does not fire with 3 GiB free
    interval: 1m
    input_series:
      - {series: 'chronik_wal_disk_free_bytes{job="chronik", instance="n1"}', values: '3221225472x10'}
    alert_rule_test:
      - {alertname: ChronikWalDiskNearlyFull, eval_time: 6m, exp_alerts: []}

  - name: ChronikWalWritesSlow fires
    interval: 1m
    input_series:
      - series: 'chronik_wal_write_seconds_bucket{job="chronik", instance="n1", shard="0", le="0.1"}'
        values: '0+980x30'
      - series: 'chronik_wal_write_seconds_bucket{job="chronik", instance="n1", shard="0", le="0.2"}'
        values: '0+1000x30'
      - series: 'chronik_wal_write_seconds_bucket{job="chronik", instance="n1", shard="0", le="+Inf"}'
        values: '0+1000x30'
    alert_rule_test:
      - alertname: ChronikWalWritesSlow
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1}
            exp_annotations:
              summary: The 99th percentile of WAL writes on chronik node n1 is 150ms.
              runbook: core/docs/monitoring.md#chronikwalwritesslow
  - name: ChronikWalWritesSlow does not fire if fewer than 1% of the writes are slow
    interval: 1m
    input_series:
      - series: 'chronik_wal_write_seconds_bucket{job="chronik", instance="n1", shard="0", le="0.1"}'
        values: '0+995x30'
      - series: 'chronik_wal_write_seconds_bucket{job="chronik", instance="n1", shard="0", le="0.2"}'
        values: '0+1000x30'
      - series: 'chronik_wal_write_seconds_bucket{job="chronik", instance="n1", shard="0", le="+Inf"}'
        values: '0+1000x30'
    alert_rule_test:
      - {alertname: ChronikWalWritesSlow, eval_time: 15m, exp_alerts: []}

  - name: ChronikShardBusy fires
    interval: 1m
    input_series:
      - series: 'chronik_shard_busy_seconds_total{job="chronik", instance="n1", shard="0"}'
        values: '0+57x30'
      - series: 'chronik_shard_busy_seconds_total{job="chronik", instance="n1", shard="1"}'
        values: '0+6x30'
    alert_rule_test:
      - alertname: ChronikShardBusy
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1, shard: '0'}
            exp_annotations:
              summary: Shard 0 of chronik node n1 uses 95% of its core.
              runbook: core/docs/monitoring.md#chronikshardbusy
  - name: ChronikShardBusy does not fire at 85% of a core
    interval: 1m
    input_series:
      - series: 'chronik_shard_busy_seconds_total{job="chronik", instance="n1", shard="0"}'
        values: '0+51x30'
    alert_rule_test:
      - {alertname: ChronikShardBusy, eval_time: 25m, exp_alerts: []}

  - name: ChronikProduceStalled fires
    interval: 1m
    input_series:
      - {series: 'chronik_produce_stalled{job="chronik", instance="n1", shard="0"}', values: '7x10'}
      - {series: 'chronik_produce_stalled{job="chronik", instance="n1", shard="1"}', values: '0x10'}
    alert_rule_test:
      - alertname: ChronikProduceStalled
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1}
            exp_annotations:
              summary: 7 Produce requests on chronik node n1 are waiting for memory or WAL space.
              runbook: core/docs/monitoring.md#chronikproducestalled
  - name: ChronikProduceStalled does not fire during bursts
    interval: 1m
    input_series:
      - {series: 'chronik_produce_stalled{job="chronik", instance="n1", shard="0"}', values: '7 7 0 7 7 0 7'}
    alert_rule_test:
      - {alertname: ChronikProduceStalled, eval_time: 6m, exp_alerts: []}

  - name: ChronikConnectionsRefused fires
    interval: 1m
    input_series:
      - {series: 'chronik_connections_refused_total{job="chronik", instance="n1"}', values: '0 0 3x20'}
    alert_rule_test:
      - alertname: ChronikConnectionsRefused
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1}
            exp_annotations:
              summary: chronik node n1 has closed new Kafka connections because it is at a connection limit.
              runbook: core/docs/monitoring.md#chronikconnectionsrefused
  - name: ChronikConnectionsRefused does not fire ten minutes after the last refusal
    interval: 1m
    input_series:
      - {series: 'chronik_connections_refused_total{job="chronik", instance="n1"}', values: '0 0 3x20'}
    alert_rule_test:
      - {alertname: ChronikConnectionsRefused, eval_time: 13m, exp_alerts: []}

  - name: ChronikLimitReached fires
    interval: 1m
    input_series:
      - series: 'chronik_limit_hits_total{job="chronik", instance="n1", limit="producers"}'
        values: '0 0 3x20'
      - series: 'chronik_limit_hits_total{job="chronik", instance="n1", limit="fetch_sessions"}'
        values: '5x20'
    alert_rule_test:
      - alertname: ChronikLimitReached
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1, limit: producers}
            exp_annotations:
              summary: chronik node n1 has rejected requests or evicted entries at the limit "producers".
              runbook: core/docs/monitoring.md#chroniklimitreached
  - name: ChronikLimitReached does not fire ten minutes after the last hit
    interval: 1m
    input_series:
      - series: 'chronik_limit_hits_total{job="chronik", instance="n1", limit="producers"}'
        values: '0 0 3x20'
    alert_rule_test:
      - {alertname: ChronikLimitReached, eval_time: 13m, exp_alerts: []}

  - name: ChronikMetricsLeftOut fires
    interval: 1m
    input_series:
      - {series: 'chronik_metrics_left_out{job="chronik", instance="n1", kind="group"}', values: '12x20'}
      - {series: 'chronik_metrics_left_out{job="chronik", instance="n1", kind="partition"}', values: '0x20'}
    alert_rule_test:
      - alertname: ChronikMetricsLeftOut
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1, kind: group}
            exp_annotations:
              summary: chronik node n1 omits 12 entries of the kind "group" from its metrics.
              runbook: core/docs/monitoring.md#chronikmetricsleftout
  - name: ChronikMetricsLeftOut does not fire if nothing is omitted
    interval: 1m
    input_series:
      - {series: 'chronik_metrics_left_out{job="chronik", instance="n1", kind="group"}', values: '0x20'}
    alert_rule_test:
      - {alertname: ChronikMetricsLeftOut, eval_time: 16m, exp_alerts: []}

  - name: ChronikGroupLagGrowing fires
    interval: 1m
    input_series:
      - series: 'chronik_group_lag{job="chronik", instance="n1", group="billing", topic="orders", partition="0"}'
        values: '1000+100x10 stale'
      - series: 'chronik_group_lag{job="chronik", instance="n2", group="billing", topic="orders", partition="0"}'
        values: '_x10 2000+100x20'
      - series: 'chronik_group_lag{job="chronik", instance="n1", group="billing", topic="orders", partition="1"}'
        values: '500x30'
    alert_rule_test:
      - alertname: ChronikGroupLagGrowing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, group: billing, topic: orders}
            exp_annotations:
              summary: >-
                Group billing is 3.5k records behind on topic orders of chronik cluster chronik, and its lag
                is growing.
              runbook: core/docs/monitoring.md#chronikgrouplaggrowing
  - name: ChronikGroupLagGrowing does not fire while a group catches up
    interval: 1m
    input_series:
      - series: 'chronik_group_lag{job="chronik", instance="n1", group="billing", topic="orders", partition="0"}'
        values: '90000-100x30'
    alert_rule_test:
      - {alertname: ChronikGroupLagGrowing, eval_time: 20m, exp_alerts: []}

  - name: ChronikTransactionOpenTooLong fires
    interval: 1m
    input_series:
      - {series: 'chronik_transaction_oldest_seconds{job="chronik", instance="n1"}', values: '840+60x10'}
    alert_rule_test:
      - alertname: ChronikTransactionOpenTooLong
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1}
            exp_annotations:
              summary: >-
                A transaction that chronik node n1 coordinates has been open for 18m 0s, and blocks
                read_committed consumers.
              runbook: core/docs/monitoring.md#chroniktransactionopentoolong
  - name: ChronikTransactionOpenTooLong does not fire for a transaction that ends at its timeout
    interval: 1m
    input_series:
      - {series: 'chronik_transaction_oldest_seconds{job="chronik", instance="n1"}', values: '780 840 900 0'}
    alert_rule_test:
      - {alertname: ChronikTransactionOpenTooLong, eval_time: 2m, exp_alerts: []}

  - name: ChronikDeadLettersDropped fires
    interval: 1m
    input_series:
      - {series: 'chronik_share_dead_letters_dropped_total{job="chronik", instance="n1"}', values: '0 0 3x20'}
    alert_rule_test:
      - alertname: ChronikDeadLettersDropped
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1}
            exp_annotations:
              summary: >-
                chronik node n1 has archived records of a share group without writing them to its dead-letter
                topic.
              runbook: core/docs/monitoring.md#chronikdeadlettersdropped
  - name: ChronikDeadLettersDropped does not fire ten minutes after the last drop
    interval: 1m
    input_series:
      - {series: 'chronik_share_dead_letters_dropped_total{job="chronik", instance="n1"}', values: '0 0 3x20'}
    alert_rule_test:
      - {alertname: ChronikDeadLettersDropped, eval_time: 13m, exp_alerts: []}

  - name: ChronikCertificateExpiresSoon fires
    interval: 1m
    input_series:
      - series: 'chronik_certificate_remaining_seconds{job="chronik", instance="n1", place="links"}'
        values: '864000x10'
      - series: 'chronik_certificate_remaining_seconds{job="chronik", instance="n1", place="admin"}'
        values: '3600x10'
    alert_rule_test:
      - alertname: ChronikCertificateExpiresSoon
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1, place: links}
            exp_annotations:
              summary: The certificate for "links" on chronik node n1 expires in 10d 0h 0m 0s.
              runbook: core/docs/monitoring.md#chronikcertificateexpiressoon
  - name: ChronikCertificateExpiresSoon does not fire with 15 days left
    interval: 1m
    input_series:
      - series: 'chronik_certificate_remaining_seconds{job="chronik", instance="n1", place="links"}'
        values: '1296000x10'
    alert_rule_test:
      - {alertname: ChronikCertificateExpiresSoon, eval_time: 6m, exp_alerts: []}

  - name: ChronikCertificateExpiring fires
    interval: 1m
    input_series:
      - series: 'chronik_certificate_remaining_seconds{job="chronik", instance="n1", place="links"}'
        values: '-60x10'
    alert_rule_test:
      - alertname: ChronikCertificateExpiring
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: chronik, instance: n1, place: links}
            exp_annotations:
              summary: The certificate for "links" on chronik node n1 expires within a day, or has expired.
              runbook: core/docs/monitoring.md#chronikcertificateexpiring
  - name: ChronikCertificateExpiring does not fire with two days left
    interval: 1m
    input_series:
      - series: 'chronik_certificate_remaining_seconds{job="chronik", instance="n1", place="links"}'
        values: '172800x10'
    alert_rule_test:
      - {alertname: ChronikCertificateExpiring, eval_time: 1m, exp_alerts: []}

  - name: ChronikStoreFailing fires
    interval: 1m
    input_series:
      - {series: 'chronik_store_failing{job="chronik", instance="n1"}', values: '0 1x10'}
    alert_rule_test:
      - alertname: ChronikStoreFailing
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1}
            exp_annotations:
              summary: chronik node n1 cannot use its object store.
              runbook: core/docs/monitoring.md#chronikstorefailing
  - name: ChronikStoreFailing does not fire during a brief outage
    interval: 1m
    input_series:
      - {series: 'chronik_store_failing{job="chronik", instance="n1"}', values: '0 1 1 1 0x10'}
    alert_rule_test:
      - {alertname: ChronikStoreFailing, eval_time: 3m, exp_alerts: []}

  - name: ChronikStoreUploadsLagging fires
    interval: 1m
    input_series:
      - {series: 'chronik_store_upload_lag_seconds{job="chronik", instance="n1"}', values: '1200+60x10'}
    alert_rule_test:
      - alertname: ChronikStoreUploadsLagging
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1}
            exp_annotations:
              summary: Records on chronik node n1 have waited 30m 0s for their upload to the object store.
              runbook: core/docs/monitoring.md#chronikstoreuploadslagging
  - name: ChronikStoreUploadsLagging does not fire within the upload interval
    interval: 1m
    input_series:
      - {series: 'chronik_store_upload_lag_seconds{job="chronik", instance="n1"}', values: '0+60x10'}
    alert_rule_test:
      - {alertname: ChronikStoreUploadsLagging, eval_time: 10m, exp_alerts: []}

  - name: ChronikStoreBackupLagging fires
    interval: 1m
    input_series:
      - {series: 'chronik_store_backup_lag_seconds{job="chronik", instance="n1"}', values: '600+60x10'}
    alert_rule_test:
      - alertname: ChronikStoreBackupLagging
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, instance: n1}
            exp_annotations:
              summary: >-
                Metadata or committed offsets on chronik node n1 have waited 20m 0s for their backup to the
                object store.
              runbook: core/docs/monitoring.md#chronikstorebackuplagging
  - name: ChronikStoreBackupLagging does not fire with a backup every minute
    interval: 1m
    input_series:
      - {series: 'chronik_store_backup_lag_seconds{job="chronik", instance="n1"}', values: '60x10'}
    alert_rule_test:
      - {alertname: ChronikStoreBackupLagging, eval_time: 10m, exp_alerts: []}

  - name: ChronikMirrorFailed fires
    interval: 1m
    input_series:
      - {series: 'chronik_mirror_partitions{job="chronik", instance="n1", state="failed"}', values: '3x10'}
    alert_rule_test:
      - alertname: ChronikMirrorFailed
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: chronik, instance: n1, state: failed}
            exp_annotations:
              summary: 3 partitions of mirror topics on chronik node n1 have failed and are no longer copied.
              runbook: core/docs/monitoring.md#chronikmirrorfailed
  - name: ChronikMirrorFailed does not fire for other states
    interval: 1m
    input_series:
      - {series: 'chronik_mirror_partitions{job="chronik", instance="n1", state="failed"}', values: '0x10'}
      - {series: 'chronik_mirror_partitions{job="chronik", instance="n1", state="following"}', values: '3x10'}
    alert_rule_test:
      - {alertname: ChronikMirrorFailed, eval_time: 2m, exp_alerts: []}

  - name: ChronikMirrorLagging fires
    interval: 1m
    input_series:
      - series: 'chronik_mirror_lag_seconds{job="chronik", instance="n1", topic="orders"}'
        values: '300+60x10'
      - {series: 'chronik_mirror_lag_seconds{job="chronik", instance="n2", topic="orders"}', values: '0x10'}
    alert_rule_test:
      - alertname: ChronikMirrorLagging
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, topic: orders}
            exp_annotations:
              summary: Mirror topic orders of chronik cluster chronik is 15m 0s behind its source.
              runbook: core/docs/monitoring.md#chronikmirrorlagging
  - name: ChronikMirrorLagging does not fire while a mirror keeps up
    interval: 1m
    input_series:
      - {series: 'chronik_mirror_lag_seconds{job="chronik", instance="n1", topic="orders"}', values: '1x10'}
    alert_rule_test:
      - {alertname: ChronikMirrorLagging, eval_time: 10m, exp_alerts: []}

  - name: ChronikMirrorLostRecords fires
    interval: 1m
    input_series:
      - series: 'chronik_mirror_lost_offsets_total{job="chronik", instance="n1", source="old"}'
        values: '0 0 500x70'
    alert_rule_test:
      - alertname: ChronikMirrorLostRecords
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: chronik, instance: n1, source: old}
            exp_annotations:
              summary: Source old deleted records before chronik node n1 had mirrored them.
              runbook: core/docs/monitoring.md#chronikmirrorlostrecords
  - name: ChronikMirrorLostRecords does not fire an hour after the last loss
    interval: 1m
    input_series:
      - series: 'chronik_mirror_lost_offsets_total{job="chronik", instance="n1", source="old"}'
        values: '0 0 500x70'
    alert_rule_test:
      - {alertname: ChronikMirrorLostRecords, eval_time: 63m, exp_alerts: []}

  - name: ChronikCriticalCondition fires
    interval: 1m
    input_series:
      - series: 'chronik_health_condition{job="chronik", instance="n1", condition="disk_stalled", level="critical"}'
        values: '1x20'
    alert_rule_test:
      - alertname: ChronikCriticalCondition
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: chronik, condition: disk_stalled}
            exp_annotations:
              summary: chronik cluster chronik has the health condition disk_stalled.
              runbook: core/docs/monitoring.md#chronikcriticalcondition
  - name: ChronikCriticalCondition does not fire once the condition has ended
    interval: 1m
    input_series:
      - series: 'chronik_health_condition{job="chronik", instance="n1", condition="disk_stalled", level="critical"}'
        values: '1 0x20'
    alert_rule_test:
      - {alertname: ChronikCriticalCondition, eval_time: 12m, exp_alerts: []}

  - name: ChronikDegradedCondition fires
    interval: 1m
    input_series:
      - series: 'chronik_health_condition{job="chronik", instance="n1", condition="disk_slow", level="degraded"}'
        values: '1x20'
    alert_rule_test:
      - alertname: ChronikDegradedCondition
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: chronik, condition: disk_slow}
            exp_annotations:
              summary: chronik cluster chronik has the health condition disk_slow.
              runbook: core/docs/monitoring.md#chronikdegradedcondition
  - name: ChronikDegradedCondition does not fire once the condition has ended
    interval: 1m
    input_series:
      - series: 'chronik_health_condition{job="chronik", instance="n1", condition="disk_slow", level="degraded"}'
        values: '1 0x20'
    alert_rule_test:
      - {alertname: ChronikDegradedCondition, eval_time: 12m, exp_alerts: []}
