# Prometheus rules for the job `quorate`. docs/reference/metrics.md#alerts explains them.
# Each `runbook_url` is a path in quorate's repository; put the address of your copy before it.
groups:
  - name: quorate
    rules:
      - alert: QuorateMemberDown
        expr: up{job="quorate"} == 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "The member cannot be scraped."
          runbook_url: docs/recovering/troubleshooting.md#a-member-is-down
      # A target that leaves service discovery has no series, so the rule above misses it.
      - alert: QuorateMembersAbsent
        expr: absent(up{job="quorate"})
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus finds no member to scrape."
          runbook_url: docs/operating/monitoring.md#if-prometheus-finds-no-member
      - alert: QuorateNoLeader
        expr: etcd_server_has_leader{job="quorate"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The member has no leader."
          runbook_url: docs/recovering/troubleshooting.md#no-leader
      - alert: QuorateMemberRestarts
        expr: changes(process_start_time_seconds{job="quorate"}[1h]) > 2
        labels: {severity: warning}
        annotations:
          summary: "The member keeps restarting."
          runbook_url: docs/recovering/troubleshooting.md#a-member-is-down
      - alert: QuorateLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total{job="quorate"}[15m]) >= 4
        labels: {severity: warning}
        annotations:
          summary: "The leader changes frequently."
          runbook_url: docs/recovering/troubleshooting.md#the-leader-changes-often
      - alert: QuorateDiskFull
        expr: quorate_disk_full{job="quorate"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of the member is full."
          runbook_url: docs/recovering/troubleshooting.md#full-disk
      - alert: QuorateVolumeNearlyFull
        expr: quorate_volume_free_bytes{job="quorate"} < quorate_volume_free_min_bytes{job="quorate"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The volume of {{ $labels.instance }} has only {{ $value | humanize1024 }}B free."
          runbook_url: docs/recovering/troubleshooting.md#full-disk
      - alert: QuorateMemberNearlyFull
        expr: etcd_mvcc_db_total_size_in_bytes{job="quorate"} / quorate_disk_capacity_bytes{job="quorate"} > 0.9 or quorate_memory_used_bytes{job="quorate"} / quorate_memory_capacity_bytes{job="quorate"} > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The data uses more than 90% of what the member can hold."
          runbook_url: docs/recovering/troubleshooting.md#full-cluster
      - alert: QuorateDiskSlow
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate"}[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1% of syncs exceed 100 ms."
          runbook_url: docs/recovering/troubleshooting.md#a-slow-disk
      - alert: QuorateWritesFail
        expr: rate(etcd_server_proposals_failed_total{job="quorate"}[15m]) > 0.01
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Writes are rejected or time out."
          runbook_url: docs/recovering/troubleshooting.md#requests-fail
      - alert: QuorateCallsFail
        expr: sum by (grpc_method) (rate(grpc_server_handled_total{job="quorate",grpc_type="unary",grpc_code=~"Unavailable|Internal|ResourceExhausted|DataLoss"}[5m])) / sum by (grpc_method) (rate(grpc_server_handled_total{job="quorate"}[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 5% of calls fail."
          runbook_url: docs/recovering/troubleshooting.md#requests-fail
      - alert: QuorateMemberBehind
        expr: max by (job) (quorate_raft_commit_index{job="quorate"}) - on (job) group_right () quorate_raft_applied_index{job="quorate"} > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The member applies entries too slowly."
          runbook_url: docs/recovering/troubleshooting.md#the-member-is-far-behind
      - alert: QuorateMemberCutOff
        expr: quorate_peer_connected{job="quorate"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The connection to another member is down."
          runbook_url: docs/recovering/troubleshooting.md#the-member-runs-but-its-peers-cannot-reach-it
      - alert: QuorateSnapshotsFail
        expr: increase(quorate_snapshots_failed_total{job="quorate"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A checkpoint could not be written."
          runbook_url: docs/recovering/troubleshooting.md#a-disk-fills-up
      - alert: QuorateBackupFails
        expr: max by (job) (quorate_backup_age_seconds{job="quorate"}) > 60 or max by (job) (quorate_backup_failing{job="quorate"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The continuous backup may not restore the cluster; run quorate doctor."
          runbook_url: docs/operating/backup.md#continuous-backup
      - alert: QuorateBackupHasNewerData
        expr: max by (job) (quorate_backup_problem{job="quorate",problem="newer"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "Another archive may have newer data, which the cluster lacks; do not delete it."
          runbook_url: docs/operating/backup.md#if-the-backup-has-newer-data
      - alert: QuorateBackupNotSet
        expr: quorate_backup_enabled{job="quorate"} == 0 and on (job) quorate_backup_enabled{job="quorate"} == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The member has no --backup-url, so nothing is uploaded while it leads."
          runbook_url: docs/operating/backup.md#continuous-backup
      - alert: QuorateTopicFull
        expr: max by (job) (quorate_queue_full_topics{job="quorate"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A topic is full, so its producers fail; quorate doctor names it."
          runbook_url: docs/recovering/troubleshooting.md#a-topic-is-full
      - alert: QuorateTopicNearlyFull
        expr: max by (job) (quorate_queue_fill_ratio{job="quorate"}) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A topic uses more than 80% of its limit; quorate doctor names it."
          runbook_url: docs/recovering/troubleshooting.md#a-topic-is-full
      - alert: QuorateJobStuck
        expr: max by (job) (quorate_queue_longest_running_seconds{job="quorate"}) > 900
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A job has run for over 15 minutes; quorate doctor names it."
          runbook_url: docs/recovering/troubleshooting.md#messages-wait-for-too-long
      - alert: QuorateDeadMessages
        expr: max by (job) (quorate_queue_dead{job="quorate"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A topic has dead letters; quorate doctor names it."
          runbook_url: docs/recovering/troubleshooting.md#a-topic-has-dead-letters
      - alert: QuorateBacklogOld
        expr: max by (job) (quorate_queue_backlog_age_seconds{job="quorate"}) > 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A waiting message is over an hour old; quorate doctor names its topic."
          runbook_url: docs/recovering/troubleshooting.md#messages-wait-for-too-long
      - alert: QuorateCertificateExpires
        expr: quorate_tls_expiry_timestamp_seconds{job="quorate"} - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A certificate expires within 30 days."
          runbook_url: docs/operating/security.md#renew-the-certificates
      - alert: QuorateStoreGrows
        expr: predict_linear(process_resident_memory_bytes{job="quorate"}[4h], 86400) > 8 * 1024^3
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "At this rate, the member needs more than 8 GiB within a day."
          runbook_url: docs/operating/sizing.md#usage
