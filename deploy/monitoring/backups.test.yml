# The alerts about backups, which take days. `promtool test rules backups.test.yml`
rule_files: [alerts.yml]
evaluation_interval: 1h
tests:
  - interval: 1h
    input_series:
      - { series: holdfast_backup_last_success_timestamp_seconds, values: "1x200" }
      - { series: holdfast_backup_restorable_until_timestamp_seconds, values: "1x200" }
      - { series: holdfast_backup_last_verified_timestamp_seconds, values: "1x200" }
      - { series: holdfast_backup_damaged, values: "0 1x200" }
    alert_rule_test:
      - { eval_time: 25h, alertname: HoldfastBackupOverdue, exp_alerts: [] }
      - eval_time: 200h
        alertname: HoldfastBackupOverdue
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations: { summary: "the last backup is more than 26 hours old" }
      - { eval_time: 0h, alertname: HoldfastLogNotArchived, exp_alerts: [] }
      - eval_time: 200h
        alertname: HoldfastLogNotArchived
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations: { summary: "the archived log ends more than 15 minutes ago" }
      - { eval_time: 190h, alertname: HoldfastDrillOverdue, exp_alerts: [] }
      - eval_time: 200h
        alertname: HoldfastDrillOverdue
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations: { summary: "no backup was drilled for more than 8 days" }
      - { eval_time: 0h, alertname: HoldfastBackupDamaged, exp_alerts: [] }
      - eval_time: 200h
        alertname: HoldfastBackupDamaged
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations: { summary: "the last drill failed: see holdfast status" }
  - interval: 1h
    input_series:
      - { series: holdfast_backup_last_success_timestamp_seconds, values: "0x5 1x40" }
      - { series: holdfast_backup_last_verified_timestamp_seconds, values: "0x46" }
    alert_rule_test:
      - { eval_time: 28h, alertname: HoldfastNeverDrilled, exp_alerts: [] }
      - eval_time: 32h
        alertname: HoldfastNeverDrilled
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations: { summary: "backups are made, and none was drilled yet: see holdfast events" }
