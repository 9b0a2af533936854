# Rules for Prometheus. Scrape every member, the arbiter too, with one job for each cluster.
groups:
  - name: shimai
    rules:
      - alert: ShimaiStandbyUnhealthy
        expr: shimai_resource_ready == 0 unless on (instance, name) drbd_resource_role{drbd_resource_role="Primary"} == 1
        for: 15s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not an up-to-date standby for {{ $labels.name }}; run there: shimai why {{ $labels.name }}"
      - alert: ShimaiRedundancyLost
        expr: shimai_resource_copies < 2
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.name }} has {{ $value }} up-to-date copies reachable from {{ $labels.instance }}; run there: shimai why {{ $labels.name }}"
      - alert: ShimaiCopyOutOfSync
        expr: shimai_copy_marked_bytes > 0 and on (instance, name) drbd_resource_role{drbd_resource_role="Primary"} == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The copy of {{ $labels.name }} on {{ $labels.copy }} needs a resync; run there: shimai why {{ $labels.name }}"
      - alert: ShimaiBelowMinimum
        expr: shimai_copies_quorum == 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.name }} has too few copies to acknowledge writes: shimai why {{ $labels.name }}"
      - alert: ShimaiCopyLag
        expr: shimai_copy_lag_seconds > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The asynchronous copy of {{ $labels.name }} on {{ $labels.copy }} is {{ $value }} s behind: shimai why {{ $labels.name }}"
      - alert: ShimaiSplitBrain
        expr: shimai_resource_split_brain == 1
        labels: { severity: critical }
        annotations:
          summary: "Both nodes have written to {{ $labels.name }}: shimai split-brain show {{ $labels.name }}"
      - alert: ShimaiCopiesDiffer
        expr: shimai_verify_differences_bytes > 0 or shimai_copy_outvoted_bytes > 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "A verify found that the copies of {{ $labels.name }} differ: shimai differences {{ $labels.name }}"
      - alert: ShimaiNoQuorum
        expr: shimai_cluster_quorum == 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no quorum: shimai quorum explain"
      - alert: ShimaiNodeSilent
        expr: up == 0 and on (instance, job) max_over_time(shimai_build_info[7d])
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "shimaid on {{ $labels.instance }} does not answer"
      - alert: ShimaiFailedOver
        expr: changes(drbd_resource_role{drbd_resource_role="Primary"}[1h]) > 0 and drbd_resource_role == 1
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }} has taken over {{ $labels.name }}: shimai timeline -1 --causes"
      - alert: ShimaiBadBlocks
        expr: shimai_blocks_bad > 0 or shimai_snapshot_blocks_bad > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.name }} on {{ $labels.instance }} has damaged blocks that no copy can heal: shimai why {{ $labels.name }}"
      - alert: ShimaiBlocksHealed
        # The series of a snapshot begins with its first damaged block, which `increase` would miss.
        expr: >-
          increase(shimai_blocks_healed_total[1d]) > 0
          or (shimai_snapshot_blocks_healed_total > 0
          unless shimai_snapshot_blocks_healed_total == shimai_snapshot_blocks_healed_total offset 1d)
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.name }} on {{ $labels.instance }} has returned damaged blocks, and may be failing: shimai timeline"
      - alert: ShimaiResyncStuck
        expr: changes(shimai_resync_left_bytes[5m]) == 0 and shimai_resync_paused == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The resync of {{ $labels.name }} makes no progress: shimai why {{ $labels.name }}"
      - alert: ShimaiLastDrill
        expr: time() - max by (cluster_name) (shimai_drill_last_timestamp_seconds) > 100 * 86400
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.cluster_name }} has passed no drill for 100 days: shimai drill"
      - alert: ShimaiUnverifiedAge
        expr: time() - max by (job, name, volume) (shimai_verify_last_timestamp_seconds) > 35 * 86400
        labels: { severity: info }
        annotations:
          summary: "The disks of {{ $labels.name }} were not compared for 35 days: shimai verify {{ $labels.name }}"
      - alert: ShimaiPoolLow
        expr: shimai_pool_free_bytes / shimai_pool_size_bytes < 0.1 and shimai_pool_thin == 0 and shimai_pool_disks > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The pool {{ $labels.pool }} on {{ $labels.instance }} has little room for snapshots and growth: shimai pool list"
      - alert: ShimaiThinPoolFilling
        expr: shimai_pool_used_ratio >= 0.8 and shimai_pool_thin == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The thin pool {{ $labels.pool }} on {{ $labels.instance }} is {{ $value | humanizePercentage }} full; extend it with lvextend"
      - alert: ShimaiFileSystemFull
        expr: >-
          shimai_file_system_available_bytes < shimai_file_system_used_bytes / 9
          or shimai_file_system_available_inodes < shimai_file_system_used_inodes / 9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The file system of {{ $labels.name }} has used nine tenths of its bytes or inodes: shimai why {{ $labels.name }}"
      - alert: ShimaiPoolUnavailable
        expr: shimai_pool_up == 0 and shimai_pool_disks > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The pool {{ $labels.pool }} on {{ $labels.instance }} cannot be measured: shimai pool list"
      - alert: ShimaiScheduleOverdue
        # A schedule that has never succeeded counts from its creation.
        expr: >-
          time() - max by (job, name, schedule) (shimai_schedule_last_success_timestamp_seconds > 0 or shimai_schedule_created_timestamp_seconds)
          > 2 * max by (job, name, schedule) (shimai_schedule_interval_seconds)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The scheduled {{ $labels.schedule }} of {{ $labels.name }} has not succeeded for two intervals: shimai schedule list {{ $labels.name }}"
      - alert: ShimaiCertificateExpiring
        expr: shimai_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} expires within 30 days; replace it, and run there: systemctl reload shimaid"
