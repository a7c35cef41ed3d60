# Prometheus alerting rules, for prometheus.yml. See docs/monitoring.md.
# A process may be away for 5 minutes, as for a reboot. Its series end with it, so some rules look back for them.
groups:
  - name: dualmode
    rules:
      - alert: MemberDown
        expr: up{job=~".*(etcd|dualmode).*", job!~".*(proxy|backup)"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/member-down.md"
          summary: "{{ $labels.instance }} is not responding"

      # A process that is restarted after each crash is never away for 5 minutes. Routine work takes up to 3 restarts.
      # The last two terms find a process that dies too soon after each start for most scrapes to see it.
      - alert: KeepsRestarting
        expr: >-
          group without (worker) (
            changes(process_start_time_seconds{job=~".*(etcd|dualmode).*"}[30m]) >= 4
            or changes(process_start_time_seconds{job=~".*(etcd|dualmode).*"}[6h]) >= 10
              and changes(process_start_time_seconds[1h]) > 0
            or resets(up{job=~".*(etcd|dualmode).*"}[30m]) >= 4
            or resets(up{job=~".*(etcd|dualmode).*"}[15m]) >= 2
              and sum_over_time((up{job=~".*(etcd|dualmode).*"} == bool 0)[10m:15s]) * 15 > 360
          )
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/member-down.md"
          summary: "{{ $labels.instance }} keeps restarting or disappearing. Read its log, and check its memory limit"

      # Service discovery drops a pod that no longer exists, so only its peers miss it.
      # etcd still reports a member that was removed, so a dualmode member must know it too.
      - alert: MemberMissing
        expr: >-
          max by (job, Remote) (etcd_network_active_peers) == 0
          and on (job, Remote) (etcd_network_active_peers and on (job, instance) dualmode_cluster_spare_voters)
          unless on (job) (up == 0 or etcd_server_has_leader == 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/member-down.md"
          summary: "No member can reach member {{ $labels.Remote }}"

      # A member exports etcd_server_is_leader only once it has started.
      - alert: MemberWaiting
        expr: etcd_server_has_leader == 0 unless etcd_server_is_leader
        for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/member-waiting.md"
          summary: "{{ $labels.instance }} does not serve clients yet. Its /readyz page says why"

      - alert: ClusterDown
        expr: >-
          (max by (job, namespace) (up and last_over_time(etcd_server_has_leader[7d])) == 0)
          or on (namespace) (
            group by (namespace) (last_over_time(etcd_server_has_leader[1d]))
            unless on (namespace) etcd_server_has_leader
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/no-leader.md"
          summary: "No member of the cluster is responding"

      # A member that is still starting or copying the data counts only if no other has a leader.
      - alert: NoLeader
        expr: >-
          (etcd_server_has_leader == 0 and etcd_server_is_leader)
          or (etcd_server_has_leader == 0 unless on (job) etcd_server_has_leader == 1)
        for: 30s
        labels: {severity: critical}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/no-leader.md"
          summary: "{{ $labels.instance }} has no leader and cannot accept writes. Its log lists the missing members"

      - alert: NoSpareVoter
        expr: etcd_network_active_peers == 0 and on (instance) dualmode_cluster_spare_voters == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/member-down.md"
          summary: "{{ $labels.instance }} cannot reach member {{ $labels.Remote }}, and one more failure would lose quorum. Restart or replace that member"

      - alert: LostWrites
        expr: dualmode_member_has_lost_writes == 1
        labels: {severity: critical}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/lost-writes.md"
          summary: "{{ $labels.instance }} may hold the only copy of writes that its cluster has lost. Keep its volume. Its /readyz page says how to export them"

      - alert: RepeatedRepairs
        expr: dualmode_recent_repairs >= 2
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/corruption.md"
          summary: "{{ $labels.instance }} has replaced damaged data more than once within 24 hours. Check its disk"

      - alert: AlarmRaised
        expr: etcd_debugging_server_alarms > 0
        labels: {severity: critical}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/{{ if eq $labels.alarm_type `NOSPACE` }}quota{{ else }}corruption{{ end }}.md"
          summary: "Alarm {{ $labels.alarm_type }} is active. Writes are refused until its cause is fixed and it is disarmed"

      - alert: QuotaNearlyReached
        expr: etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/quota.md"
          summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its storage quota. Compact, or raise the quota"

      - alert: PrefixNearlyFull
        expr: >-
          dualmode_prefix_keys / (dualmode_prefix_max_keys > 0) > 0.9
          or dualmode_prefix_bytes / (dualmode_prefix_max_bytes > 0) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/limits.md#prefix-quotas"
          summary: "{{ $labels.prefix }} is {{ $value | humanizePercentage }} full. Delete keys, or raise its limit"

      - alert: DiskFull
        expr: dualmode_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/disk-full.md"
          summary: "The disk of {{ $labels.instance }} is full. Enlarge it, or delete unrelated files"

      - alert: SlowDisk
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/slow.md"
          summary: "WAL syncs on {{ $labels.instance }} take {{ $value | humanizeDuration }} at the 99th percentile"

      # etcd's counter includes the handovers of a rolling restart, so it serves only for members that lack the other.
      - alert: LeaderChanges
        expr: >-
          increase(dualmode_elections_total[1h]) >= 4
          or (
            increase(etcd_server_leader_changes_seen_total[1h]) >= 4
            unless last_over_time(dualmode_elections_total[1h])
            unless on (job) changes(process_start_time_seconds[1h]) > 0
          )
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/slow.md"
          summary: "{{ $labels.instance }} has seen {{ $value | humanize }} leader changes in an hour. Check disk and network latency"

      - alert: ProposalsFail
        expr: increase(etcd_server_proposals_failed_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/slow.md"
          summary: "Proposals are failing on {{ $labels.instance }}"

      - alert: CertificateEnds
        expr: >-
          dualmode_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          unless dualmode_certificate_expiry_timestamp_seconds - time() >= 0.2 * dualmode_certificate_lifetime_seconds
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/certificates.md"
          summary: "{{ $labels.file }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"

      - alert: EverybodyWaits
        expr: dualmode_loop_longest_turn_seconds > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/slow.md"
          summary: "The event loop of {{ $labels.instance }} is stalling, which delays all clients. Its log names the cause"

      - alert: AuditRecordsDropped
        expr: increase(dualmode_audit_records_dropped_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/security.md#audit-log"
          summary: "{{ $labels.instance }} has dropped audit records. Check the disk or the program that receives them"

      - alert: ProxyDown
        expr: up{job=~".*(etcd|dualmode).*proxy"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/member-down.md"
          summary: "The proxy on {{ $labels.instance }} is not responding"

      - alert: ProxyDisconnected
        expr: dualmode_proxy_connected == 0 or dualmode_gateway_endpoints_active == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/member-down.md"
          summary: "The proxy on {{ $labels.instance }} reaches no member. Its log names the cause"

      - alert: BackupJobDown
        expr: >-
          up{job=~".*(etcd|dualmode).*backup"} == 0
          or (up == 0 and on (job, instance) last_over_time(dualmode_backup_last_run_failed[7d]))
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/backup-check.md"
          summary: "The backup job on {{ $labels.instance }} is not responding. Read its log, and start it"

      - alert: BackupFailing
        expr: dualmode_backup_last_run_failed == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/backup-check.md"
          summary: "The backup job on {{ $labels.instance }} fails or needs an operator. Its log names the cause"

      # The time is NaN, which differs from itself, while a job knows of no stored changes.
      - alert: BackupLagging
        expr: >-
          abs(time() - dualmode_backup_changes_timestamp_seconds) > 300
          or time() - process_start_time_seconds > 300
            and dualmode_backup_changes_timestamp_seconds != dualmode_backup_changes_timestamp_seconds
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/backup-check.md"
          summary: "The continuous backup on {{ $labels.instance }} is {{ $value | humanizeDuration }} behind, or its clock is wrong"

      - alert: NoBackup
        expr: >-
          time() - (
            dualmode_backup_last_success_timestamp_seconds
            or on (namespace) max by (namespace) (last_over_time(dualmode_backup_last_success_timestamp_seconds[7d]))
          ) > 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: "{{ $externalLabels.manual }}docs/recover/backup-check.md"
          summary: "The newest backup is {{ $value | humanizeDuration }} old"
