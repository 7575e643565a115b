# One case for each alert: silent at first, then not. `promtool test rules alerts.test.yml`
rule_files: [alerts.yml]
evaluation_interval: 5s
tests:
  - interval: 5s
    name: a shard loses its primary, then a replica
    input_series:
      - { series: 'holdfast_sentinel_shard_primary{shard="1",instance="s1"}', values: "2x10 0x200" }
      - { series: 'holdfast_sentinel_shard_primary{shard="2",instance="s1"}', values: "1x210" }
      - { series: 'holdfast_shard_copies{shard="1"}', values: "3x10 2x200" }
      - { series: 'holdfast_shard_copies{shard="2"}', values: "3x210" }
      - { series: 'holdfast_shard_copies_wanted{shard="1"}', values: "3x210" }
      - { series: 'holdfast_shard_copies_wanted{shard="2"}', values: "3x210" }
      - { series: 'holdfast_sentinel_node_up{node="2"}', values: "1x10 0x200" }
      - { series: 'holdfast_spare_nodes{instance="s1"}', values: "0x210" }
    alert_rule_test:
      - { eval_time: 50s, alertname: HoldfastShardWithoutPrimary, exp_alerts: [] }
      - eval_time: 70s
        alertname: HoldfastShardWithoutPrimary
        exp_alerts:
          - exp_labels: { severity: page, shard: "1" }
            exp_annotations: { summary: "shard 1 has no primary: its clients wait" }
      - { eval_time: 5m, alertname: HoldfastTooFewCopies, exp_alerts: [] }
      - eval_time: 7m
        alertname: HoldfastTooFewCopies
        exp_alerts:
          - exp_labels: { severity: page, shard: "1" }
            exp_annotations: { summary: "shard 1 has 2 replicas, fewer than it should have" }
      - { eval_time: 5m, alertname: HoldfastNoSpareNode, exp_alerts: [] }
      - eval_time: 7m
        alertname: HoldfastNoSpareNode
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations: { summary: "a node is down, and no other can replace it" }

  - interval: 1m
    name: memory, clients and disks run out
    input_series:
      - { series: 'up{job="holdfast",instance="n1"}', values: "1x10 0x30" }
      - { series: 'redis_memory_used_bytes{shard="1"}', values: "800x10 950x30" }
      - { series: 'redis_memory_max_bytes{shard="1"}', values: "1000x40" }
      - { series: 'redis_memory_used_bytes{shard="2"}', values: "950x40" }
      - { series: 'redis_memory_max_bytes{shard="2"}', values: "0x40" }
      - { series: 'redis_connected_clients{kind="proxy",instance="p1"}', values: "50x10 950x30" }
      - { series: 'redis_max_clients{kind="proxy",instance="p1"}', values: "1000x40" }
      - { series: 'redis_connected_clients{kind="node",instance="n1"}', values: "2x40" }
      - { series: 'redis_rejected_connections_total{instance="p1"}', values: "0x10 0+1x30" }
      - { series: 'redis_evicted_keys_total{shard="1"}', values: "0x10 0+12000x30" }
      - { series: 'holdfast_disk_left_bytes{instance="n1"}', values: "9e9x10 1e9x30" }
    alert_rule_test:
      - { eval_time: 10m, alertname: RedisDown, exp_alerts: [] }
      - { eval_time: 10m, alertname: RedisOutOfMemory, exp_alerts: [] }
      - { eval_time: 10m, alertname: RedisTooManyConnections, exp_alerts: [] }
      - { eval_time: 10m, alertname: RedisRejectedConnections, exp_alerts: [] }
      - { eval_time: 10m, alertname: HoldfastConnectionsChangedTenfold, exp_alerts: [] }
      - { eval_time: 10m, alertname: HoldfastEvictions, exp_alerts: [] }
      - { eval_time: 10m, alertname: HoldfastDiskNearlyFull, exp_alerts: [] }
      - eval_time: 13m
        alertname: RedisDown
        exp_alerts:
          - exp_labels: { severity: page, job: holdfast, instance: n1 }
            exp_annotations: { summary: "n1 does not answer" }
      - eval_time: 13m
        alertname: HoldfastConnectionsChangedTenfold
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations: { summary: "ten times as many clients as ten minutes ago, or a tenth" }
      - eval_time: 30m
        alertname: RedisOutOfMemory
        exp_alerts:
          - exp_labels: { severity: page, shard: "1" }
            exp_annotations: { summary: "shard 1 uses 95% of its memory" }
      - eval_time: 30m
        alertname: RedisTooManyConnections
        exp_alerts:
          - exp_labels: { severity: ticket, kind: proxy, instance: p1 }
            exp_annotations: { summary: "p1 has 95% of the clients that it takes" }
      - eval_time: 30m
        alertname: RedisRejectedConnections
        exp_alerts:
          - exp_labels: { severity: page, instance: p1 }
            exp_annotations: { summary: "p1 turns clients away" }
      - eval_time: 30m
        alertname: HoldfastEvictions
        exp_alerts:
          - exp_labels: { severity: ticket, shard: "1" }
            exp_annotations: { summary: "shard 1 evicts 200 keys a second" }
      - eval_time: 30m
        alertname: HoldfastDiskNearlyFull
        exp_alerts:
          - exp_labels: { severity: page, instance: n1 }
            exp_annotations: { summary: "n1 has 953.7MiB left on its disk" }

  - interval: 1m
    name: what runs is slow, wrong or old
    input_series:
      - { series: 'redis_keyspace_hits_total{shard="1"}', values: "0+6000x20 120000+600x60" }
      - { series: 'redis_keyspace_misses_total{shard="1"}', values: "0+600x20 12000+6000x60" }
      - { series: 'redis_connected_slave_lag_seconds{shard="1",node="3"}', values: "0x20 60x60" }
      - { series: 'redis_slowlog_last_id{shard="1"}', values: "0x20 0+100x60" }
      - { series: 'holdfast_proxy_requests_failed_total{instance="p1"}', values: "0x20 0+1x60" }
      - { series: 'holdfast_log_write_seconds{instance="n1"}', values: "0.001x20 0.2x60" }
      - { series: 'holdfast_clock_ahead_seconds{instance="n1"}', values: "0x20 -2x60" }
      - { series: 'holdfast_certificate_expiry_timestamp_seconds{instance="p1",use="clients"}', values: "1e9x20 90000x60" }
      - { series: 'holdfast_build_info{instance="n1",version="1.0.0"}', values: "1x80" }
      - { series: 'holdfast_build_info{instance="n2",version="1.0.0"}', values: "1x8 _x72" }
      - { series: 'holdfast_build_info{instance="n2",version="1.1.0"}', values: "_x8 1x72" }
    alert_rule_test:
      - { eval_time: 20m, alertname: HoldfastLowHitRatio, exp_alerts: [] }
      - { eval_time: 20m, alertname: HoldfastReplicaLag, exp_alerts: [] }
      - { eval_time: 20m, alertname: HoldfastSlowCommands, exp_alerts: [] }
      - { eval_time: 20m, alertname: HoldfastRequestsFail, exp_alerts: [] }
      - { eval_time: 20m, alertname: HoldfastSlowDisk, exp_alerts: [] }
      - { eval_time: 20m, alertname: HoldfastWrongClock, exp_alerts: [] }
      - { eval_time: 20m, alertname: HoldfastCertificateExpires, exp_alerts: [] }
      - { eval_time: 20m, alertname: HoldfastMixedVersions, exp_alerts: [] }
      - eval_time: 60m
        alertname: HoldfastLowHitRatio
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations: { summary: "9.091% of the reads find their key" }
      - eval_time: 60m
        alertname: HoldfastReplicaLag
        exp_alerts:
          - exp_labels: { severity: ticket, shard: "1", node: "3" }
            exp_annotations: { summary: "shard 1: the replica on node 3 does not keep up" }
      - eval_time: 60m
        alertname: HoldfastSlowCommands
        exp_alerts:
          - exp_labels: { severity: ticket, shard: "1" }
            exp_annotations: { summary: "shard 1: 3.9k slow commands in a day; see SLOWLOG GET" }
      - eval_time: 60m
        alertname: HoldfastRequestsFail
        exp_alerts:
          - exp_labels: { severity: page, instance: p1 }
            exp_annotations: { summary: "clients of p1 get errors because no primary came in time" }
      - eval_time: 60m
        alertname: HoldfastSlowDisk
        exp_alerts:
          - exp_labels: { severity: ticket, instance: n1 }
            exp_annotations: { summary: "n1 needs 200ms to write its log" }
      - eval_time: 60m
        alertname: HoldfastWrongClock
        exp_alerts:
          - exp_labels: { severity: ticket, instance: n1 }
            exp_annotations: { summary: "the clock of n1 is off by 2s" }
      - eval_time: 60m
        alertname: HoldfastCertificateExpires
        exp_alerts:
          - exp_labels: { severity: ticket, instance: p1, use: clients }
            exp_annotations: { summary: "the certificate of p1 ends in 1d 0h 0m 0s" }
      - eval_time: 80m
        alertname: HoldfastMixedVersions
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations: { summary: "2 versions run side by side: an upgrade was not finished" }
  - name: a resharding moves for half an hour, stands still, and is paused
    interval: 1m
    input_series:
      - { series: 'holdfast_slot_moves{phase="waiting"}', values: 100x60 0x30 }
      - { series: 'holdfast_slot_moves{phase="paused"}', values: 0x60 100x30 }
      - { series: holdfast_slot_move_bytes_total, values: 0+1000x30 30000x60 }
    alert_rule_test:
      - { eval_time: 40m, alertname: HoldfastReshardingStuck }
      - eval_time: 50m
        alertname: HoldfastReshardingStuck
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations: { summary: "no slot has moved for 15 minutes: holdfast status says why" }
      - { eval_time: 85m, alertname: HoldfastReshardingStuck }
