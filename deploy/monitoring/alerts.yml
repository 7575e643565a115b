# Alerts for Prometheus. They expect all processes under the job `holdfast`. Tested by
# `promtool test rules alerts.test.yml`; severity `page` is for the night.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastShardWithoutPrimary
        expr: max by (shard) (holdfast_sentinel_shard_primary) == 0
        for: 5s
        labels: { severity: page }
        annotations:
          summary: "shard {{ $labels.shard }} has no primary: its clients wait"
      - alert: HoldfastTooFewCopies
        expr: max by (shard) (holdfast_shard_copies) < max by (shard) (holdfast_shard_copies_wanted)
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "shard {{ $labels.shard }} has {{ $value }} replicas, fewer than it should have"
      - alert: HoldfastNoSpareNode
        expr: min(holdfast_sentinel_node_up) == 0 and max(holdfast_spare_nodes) == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "a node is down, and no other can replace it"
      - alert: RedisDown
        expr: up{job="holdfast"} == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
      - alert: RedisOutOfMemory
        expr: max by (shard) (redis_memory_used_bytes / (redis_memory_max_bytes > 0)) > 0.9
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "shard {{ $labels.shard }} uses {{ $value | humanizePercentage }} of its memory"
      - alert: RedisTooManyConnections
        expr: redis_connected_clients / redis_max_clients > 0.9
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of the clients that it takes"
      - alert: RedisRejectedConnections
        expr: increase(redis_rejected_connections_total[5m]) > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} turns clients away"
      - alert: HoldfastConnectionsChangedTenfold
        expr: >
          sum(redis_connected_clients{kind="proxy"}) > 100 + 10 * sum(redis_connected_clients{kind="proxy"} offset 10m)
          or sum(redis_connected_clients{kind="proxy"} offset 10m) > 100 + 10 * sum(redis_connected_clients{kind="proxy"})
        labels: { severity: ticket }
        annotations:
          summary: "ten times as many clients as ten minutes ago, or a tenth"
      - alert: HoldfastLowHitRatio
        expr: >
          sum(rate(redis_keyspace_hits_total[15m]))
          / (sum(rate(redis_keyspace_hits_total[15m])) + sum(rate(redis_keyspace_misses_total[15m])) > 10) < 0.8
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the reads find their key"
      - alert: HoldfastReplicaLag
        expr: redis_connected_slave_lag_seconds > 10
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "shard {{ $labels.shard }}: the replica on node {{ $labels.node }} does not keep up"
      - alert: HoldfastEvictions
        expr: max by (shard) (rate(redis_evicted_keys_total[5m])) > 100
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "shard {{ $labels.shard }} evicts {{ $value | humanize }} keys a second"
      - alert: HoldfastSlowCommands
        expr: max by (shard) (increase(redis_slowlog_last_id[1d])) > 1000
        labels: { severity: ticket }
        annotations:
          summary: "shard {{ $labels.shard }}: {{ $value | humanize }} slow commands in a day; see SLOWLOG GET"
      - alert: HoldfastRequestsFail
        expr: increase(holdfast_proxy_requests_failed_total[5m]) > 0
        labels: { severity: page }
        annotations:
          summary: "clients of {{ $labels.instance }} get errors because no primary came in time"
      - alert: HoldfastSlowDisk
        expr: avg_over_time(holdfast_log_write_seconds[5m]) > 0.1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} needs {{ $value | humanizeDuration }} to write its log"
      - alert: HoldfastDiskNearlyFull
        expr: holdfast_disk_left_bytes < 2e9
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B left on its disk"
      - alert: HoldfastBackupOverdue
        expr: time() - max(holdfast_backup_last_success_timestamp_seconds > 0) > 26 * 3600
        labels: { severity: ticket }
        annotations:
          summary: "the last backup is more than 26 hours old"
      - alert: HoldfastLogNotArchived
        expr: time() - max(holdfast_backup_restorable_until_timestamp_seconds > 0) > 900
        labels: { severity: ticket }
        annotations:
          summary: "the archived log ends more than 15 minutes ago"
      - alert: HoldfastDrillOverdue
        expr: time() - max(holdfast_backup_last_verified_timestamp_seconds > 0) > 8 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "no backup was drilled for more than 8 days"
      - alert: HoldfastNeverDrilled
        expr: max(holdfast_backup_last_verified_timestamp_seconds) == 0 and max(holdfast_backup_last_success_timestamp_seconds) > 0
        for: 1d
        labels: { severity: ticket }
        annotations:
          summary: "backups are made, and none was drilled yet: see holdfast events"
      - alert: HoldfastBackupDamaged
        expr: max(holdfast_backup_damaged) > 0
        labels: { severity: page }
        annotations:
          summary: "the last drill failed: see holdfast status"
      - alert: HoldfastWrongClock
        expr: abs(holdfast_clock_ahead_seconds) > 0.5
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "the clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}"
      - alert: HoldfastCertificateExpires
        expr: holdfast_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "the certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
      - alert: HoldfastMixedVersions
        expr: count(count by (version) (holdfast_build_info)) > 1
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} versions run side by side: an upgrade was not finished"
      - alert: HoldfastReshardingStuck
        expr: max(holdfast_slot_moves{phase!="paused"}) > 0 and sum(rate(holdfast_slot_move_bytes_total[5m])) == 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "no slot has moved for 15 minutes: holdfast status says why"
