# Prometheus alerting rules for chronik. core/docs/monitoring.md explains how to load them, and the "runbook"
# annotation of each alert names the section with its remedy.
#
# The rules assume one scrape job for each cluster, with "chronik" in its name.
groups:
  - name: chronik-nodes
    rules:
      - alert: ChronikNotScraped
        expr: absent(up{job=~".*chronik.*"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            Prometheus has no scrape job with "chronik" in its name, so no alert reports a chronik node that
            is down.
          runbook: core/docs/monitoring.md#chroniknotscraped

      - alert: ChronikNodeDown
        expr: up{job=~".*chronik.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Prometheus cannot scrape chronik node {{ $labels.instance }}.
          runbook: core/docs/monitoring.md#chroniknodedown

      - alert: ChronikNodeFenced
        expr: max by (job) (chronik_fenced_brokers) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The controller of chronik cluster {{ $labels.job }} cannot reach {{ $value }} of its nodes.
          runbook: core/docs/monitoring.md#chroniknodefenced

      - alert: ChronikNodeRestarting
        expr: resets(chronik_uptime_seconds[30m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: chronik node {{ $labels.instance }} has restarted {{ $value }} times in 30 minutes.
          runbook: core/docs/monitoring.md#chroniknoderestarting

      - alert: ChronikShardDown
        expr: chronik_shard_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Shard {{ $labels.shard }} of chronik node {{ $labels.instance }} does not respond.
          runbook: core/docs/monitoring.md#chroniksharddown

      - alert: ChronikActiveControllerCount
        expr: sum by (job) (chronik_active_controller) != 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: chronik cluster {{ $labels.job }} has {{ $value }} active controllers instead of one.
          runbook: core/docs/monitoring.md#chronikactivecontrollercount

      - alert: ChronikCriticalCondition
        expr: max by (job, condition) (chronik_health_condition{level="critical"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: chronik cluster {{ $labels.job }} has the health condition {{ $labels.condition }}.
          runbook: core/docs/monitoring.md#chronikcriticalcondition

      - alert: ChronikDegradedCondition
        expr: max by (job, condition) (chronik_health_condition{level="degraded"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: chronik cluster {{ $labels.job }} has the health condition {{ $labels.condition }}.
          runbook: core/docs/monitoring.md#chronikdegradedcondition

  - name: chronik-partitions
    rules:
      - alert: ChronikOfflinePartitions
        expr: chronik_offline_partitions > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $value }} replicas on chronik node {{ $labels.instance }} have no leader or are corrupt.
          runbook: core/docs/monitoring.md#chronikofflinepartitions

      - alert: ChronikUnderMinIsr
        expr: chronik_under_min_isr_partitions > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $value }} partitions led by chronik node {{ $labels.instance }} reject writes with acks=all,
            because too few replicas are in sync.
          runbook: core/docs/monitoring.md#chronikunderminisr

      - alert: ChronikUnderReplicatedPartitions
        expr: chronik_under_replicated_partitions > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value }} partitions led by chronik node {{ $labels.instance }} have a replica that is not in
            sync.
          runbook: core/docs/monitoring.md#chronikunderreplicatedpartitions

      - alert: ChronikCorruptPartitions
        expr: chronik_damaged_partitions > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $value }} replicas on chronik node {{ $labels.instance }} are corrupt or have lost data.
          runbook: core/docs/monitoring.md#chronikcorruptpartitions

      - alert: ChronikUncompactablePartitions
        expr: sum without (shard) (chronik_uncompactable_partitions) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value }} partitions on chronik node {{ $labels.instance }} cannot be compacted and keep
            growing.
          runbook: core/docs/monitoring.md#chronikuncompactablepartitions

      - alert: ChronikWriteCacheLost
        expr: |-
          sum without (shard) (chronik_write_cache_lost_replicas_total) > 0
          and chronik_uptime_seconds < 3600
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value }} replicas on chronik node {{ $labels.instance }} lost their write cache when the
            machine failed.
          runbook: core/docs/monitoring.md#chronikwritecachelost

  - name: chronik-resources
    rules:
      - alert: ChronikDiskFull
        expr: chronik_disk_free_bytes <= chronik_disk_reserve_bytes
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            The data disk of chronik node {{ $labels.instance }} has reached disk_reserve, so Produce requests
            are rejected.
          runbook: core/docs/monitoring.md#chronikdiskfull

      - alert: ChronikDiskNearlyFull
        expr: (chronik_disk_free_bytes - chronik_disk_reserve_bytes) / chronik_disk_total_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Only {{ $value | humanizePercentage }} of the data disk of chronik node {{ $labels.instance }} is
            free above disk_reserve.
          runbook: core/docs/monitoring.md#chronikdisknearlyfull

      - alert: ChronikDiskFillingUp
        expr: |-
          predict_linear(chronik_disk_free_bytes[1h], 6 * 3600) < chronik_disk_reserve_bytes
          and chronik_disk_free_bytes / chronik_disk_total_bytes < 0.5
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: >-
            At its current rate, the data disk of chronik node {{ $labels.instance }} will be full within six
            hours.
          runbook: core/docs/monitoring.md#chronikdiskfillingup

      - alert: ChronikWalDiskNearlyFull
        expr: chronik_wal_disk_free_bytes < 2 * 1024^3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The WAL disk of chronik node {{ $labels.instance }} has only {{ $value | humanize1024 }}B free.
          runbook: core/docs/monitoring.md#chronikwaldisknearlyfull

      - alert: ChronikWalWritesSlow
        expr: histogram_quantile(0.99, sum without (shard) (rate(chronik_wal_write_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The 99th percentile of WAL writes on chronik node {{ $labels.instance }} is
            {{ $value | humanizeDuration }}.
          runbook: core/docs/monitoring.md#chronikwalwritesslow

      - alert: ChronikShardBusy
        expr: rate(chronik_shard_busy_seconds_total[5m]) > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            Shard {{ $labels.shard }} of chronik node {{ $labels.instance }} uses
            {{ $value | humanizePercentage }} of its core.
          runbook: core/docs/monitoring.md#chronikshardbusy

      - alert: ChronikProduceStalled
        expr: sum without (shard) (chronik_produce_stalled) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value }} Produce requests on chronik node {{ $labels.instance }} are waiting for memory or WAL
            space.
          runbook: core/docs/monitoring.md#chronikproducestalled

      - alert: ChronikConnectionsRefused
        expr: increase(chronik_connections_refused_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            chronik node {{ $labels.instance }} has closed new Kafka connections because it is at a connection
            limit.
          runbook: core/docs/monitoring.md#chronikconnectionsrefused

      - alert: ChronikLimitReached
        expr: increase(chronik_limit_hits_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            chronik node {{ $labels.instance }} has rejected requests or evicted entries at the limit
            "{{ $labels.limit }}".
          runbook: core/docs/monitoring.md#chroniklimitreached

      - alert: ChronikMetricsLeftOut
        expr: chronik_metrics_left_out > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            chronik node {{ $labels.instance }} omits {{ $value }} entries of the kind "{{ $labels.kind }}"
            from its metrics.
          runbook: core/docs/monitoring.md#chronikmetricsleftout

  - name: chronik-consumers
    rules:
      - alert: ChronikGroupLagGrowing
        expr: |-
          sum by (job, group, topic) (max by (job, group, topic, partition) (chronik_group_lag)) > 1000
          and deriv(sum by (job, group, topic) (max by (job, group, topic, partition) (chronik_group_lag))[10m:1m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            Group {{ $labels.group }} is {{ $value | humanize }} records behind on topic {{ $labels.topic }}
            of chronik cluster {{ $labels.job }}, and its lag is growing.
          runbook: core/docs/monitoring.md#chronikgrouplaggrowing

      - alert: ChronikTransactionOpenTooLong
        expr: chronik_transaction_oldest_seconds > 900
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            A transaction that chronik node {{ $labels.instance }} coordinates has been open for
            {{ $value | humanizeDuration }}, and blocks read_committed consumers.
          runbook: core/docs/monitoring.md#chroniktransactionopentoolong

      - alert: ChronikDeadLettersDropped
        expr: increase(chronik_share_dead_letters_dropped_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            chronik node {{ $labels.instance }} has archived records of a share group without writing them to
            its dead-letter topic.
          runbook: core/docs/monitoring.md#chronikdeadlettersdropped

  - name: chronik-certificates
    rules:
      - alert: ChronikCertificateExpiresSoon
        expr: |-
          chronik_certificate_remaining_seconds < 14 * 86400 and chronik_certificate_remaining_seconds >= 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The certificate for "{{ $labels.place }}" on chronik node {{ $labels.instance }} expires in
            {{ $value | humanizeDuration }}.
          runbook: core/docs/monitoring.md#chronikcertificateexpiressoon

      - alert: ChronikCertificateExpiring
        expr: chronik_certificate_remaining_seconds < 86400
        labels: {severity: critical}
        annotations:
          summary: >-
            The certificate for "{{ $labels.place }}" on chronik node {{ $labels.instance }} expires within a
            day, or has expired.
          runbook: core/docs/monitoring.md#chronikcertificateexpiring

  - name: chronik-tiered-storage
    rules:
      - alert: ChronikStoreFailing
        expr: chronik_store_failing > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: chronik node {{ $labels.instance }} cannot use its object store.
          runbook: core/docs/monitoring.md#chronikstorefailing

      - alert: ChronikStoreUploadsLagging
        expr: chronik_store_upload_lag_seconds > 1200
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Records on chronik node {{ $labels.instance }} have waited {{ $value | humanizeDuration }} for
            their upload to the object store.
          runbook: core/docs/monitoring.md#chronikstoreuploadslagging

      - alert: ChronikStoreBackupLagging
        expr: chronik_store_backup_lag_seconds > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Metadata or committed offsets on chronik node {{ $labels.instance }} have waited
            {{ $value | humanizeDuration }} for their backup to the object store.
          runbook: core/docs/monitoring.md#chronikstorebackuplagging

  - name: chronik-mirror-topics
    rules:
      - alert: ChronikMirrorFailed
        expr: chronik_mirror_partitions{state="failed"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $value }} partitions of mirror topics on chronik node {{ $labels.instance }} have failed and
            are no longer copied.
          runbook: core/docs/monitoring.md#chronikmirrorfailed

      - alert: ChronikMirrorLagging
        expr: max by (job, topic) (chronik_mirror_lag_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Mirror topic {{ $labels.topic }} of chronik cluster {{ $labels.job }} is
            {{ $value | humanizeDuration }} behind its source.
          runbook: core/docs/monitoring.md#chronikmirrorlagging

      - alert: ChronikMirrorLostRecords
        expr: increase(chronik_mirror_lost_offsets_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: >-
            Source {{ $labels.source }} deleted records before chronik node {{ $labels.instance }} had
            mirrored them.
          runbook: core/docs/monitoring.md#chronikmirrorlostrecords
