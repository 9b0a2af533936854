rule_files: [../../../packaging/share/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'shimai_resync_left_bytes{name="stuck"}', values: 900+0x20 }
      - { series: 'shimai_resync_paused{name="stuck"}', values: 0+0x20 }
      - { series: 'shimai_resync_left_bytes{name="slow"}', values: 900-1x20 }
      - { series: 'shimai_resync_paused{name="slow"}', values: 0+0x20 }
      - { series: 'shimai_resync_left_bytes{name="held"}', values: 900+0x20 }
      - { series: 'shimai_resync_paused{name="held"}', values: 1+0x20 }
      - { series: 'shimai_verify_differences_bytes{name="differs"}', values: 4096+0x20 }
      - { series: 'shimai_verify_differences_bytes{name="equal"}', values: 0+0x20 }
      - { series: 'shimai_copy_outvoted_bytes{name="three",copy="c"}', values: 4096+0x20 }
      - { series: 'shimai_copy_lag_seconds{name="three",copy="near"}', values: 0.2+0x20 }
      - { series: 'shimai_copy_lag_seconds{name="three",copy="far"}', values: 0+60x20 }
      - { series: 'shimai_copy_marked_bytes{name="three",copy="near"}', values: 0+0x20 }
      - { series: 'shimai_copy_marked_bytes{name="three",copy="far"}', values: 4096+0x20 }
      - { series: 'drbd_resource_role{name="three",drbd_resource_role="Primary"}', values: 1+0x20 }
      - { series: 'shimai_copies_quorum{name="three"}', values: 1+0x20 }
      - { series: 'shimai_copies_quorum{name="few"}', values: 1 0+0x20 }
      - { series: 'shimai_blocks_bad{name="rotten"}', values: 0 1+0x20 }
      - { series: 'shimai_blocks_bad{name="healed"}', values: 0 1 0+0x20 }
      - { series: 'shimai_blocks_healed_total{name="healed"}', values: 0 0 1+0x20 }
      - { series: 'shimai_blocks_healed_total{name="rotten"}', values: 0+0x20 }
      - { series: 'shimai_snapshot_blocks_healed_total{name="healed",snapshot="one"}', values: _ 1+0x20 }
      # Time begins at 0 here, so these drills are 104 and 92 days ago.
      - { series: 'shimai_drill_last_timestamp_seconds{cluster_name="idle"}', values: -9000000+0x20 }
      - { series: 'shimai_drill_last_timestamp_seconds{cluster_name="keen",instance="a"}', values: -9000000+0x20 }
      - { series: 'shimai_drill_last_timestamp_seconds{cluster_name="keen",instance="c"}', values: -8000000+0x20 }
      - { series: 'shimai_cluster_quorum{instance="a"}', values: 1 0+0x20 }
      - { series: 'shimai_build_info{instance="b"}', values: 1 stale }
      - { series: 'up{instance="b"}', values: 1 0+0x20 }
      - { series: 'up{instance="printer"}', values: 1 0+0x20 }
    promql_expr_test:
      - expr: sum without (severity, alertstate) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="ShimaiResyncStuck",name="stuck"}', value: 1 }
          - { labels: '{alertname="ShimaiCopiesDiffer",name="differs"}', value: 1 }
          - { labels: '{alertname="ShimaiCopiesDiffer",name="three",copy="c"}', value: 1 }
          - { labels: '{alertname="ShimaiBadBlocks",name="rotten"}', value: 1 }
          - { labels: '{alertname="ShimaiBlocksHealed",name="healed"}', value: 1 }
          - { labels: '{alertname="ShimaiBlocksHealed",name="healed",snapshot="one"}', value: 1 }
          - { labels: '{alertname="ShimaiCopyLag",name="three",copy="far"}', value: 1 }
          - { labels: '{alertname="ShimaiCopyOutOfSync",name="three",copy="far"}', value: 1 }
          - { labels: '{alertname="ShimaiBelowMinimum",name="few"}', value: 1 }
          - { labels: '{alertname="ShimaiLastDrill",cluster_name="idle"}', value: 1 }
          - { labels: '{alertname="ShimaiNoQuorum",instance="a"}', value: 1 }
          - { labels: '{alertname="ShimaiNodeSilent",instance="b"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'shimai_pool_thin{pool="low"}', values: 0+0x20 }
      - { series: 'shimai_pool_size_bytes{pool="low"}', values: 100+0x20 }
      - { series: 'shimai_pool_free_bytes{pool="low"}', values: 5+0x20 }
      - { series: 'shimai_pool_used_ratio{pool="low"}', values: 0.95+0x20 }
      - { series: 'shimai_pool_disks{pool="low"}', values: 2+0x20 }
      - { series: 'shimai_pool_thin{pool="roomy"}', values: 0+0x20 }
      - { series: 'shimai_pool_size_bytes{pool="roomy"}', values: 100+0x20 }
      - { series: 'shimai_pool_free_bytes{pool="roomy"}', values: 50+0x20 }
      - { series: 'shimai_pool_used_ratio{pool="roomy"}', values: 0.5+0x20 }
      - { series: 'shimai_pool_disks{pool="roomy"}', values: 2+0x20 }
      - { series: 'shimai_pool_thin{pool="unused"}', values: 0+0x20 }
      - { series: 'shimai_pool_size_bytes{pool="unused"}', values: 100+0x20 }
      - { series: 'shimai_pool_free_bytes{pool="unused"}', values: 5+0x20 }
      - { series: 'shimai_pool_used_ratio{pool="unused"}', values: 0.95+0x20 }
      - { series: 'shimai_pool_disks{pool="unused"}', values: 0+0x20 }
      - { series: 'shimai_pool_thin{pool="filling"}', values: 1+0x20 }
      - { series: 'shimai_pool_size_bytes{pool="filling"}', values: 100+0x20 }
      - { series: 'shimai_pool_free_bytes{pool="filling"}', values: 20+0x20 }
      - { series: 'shimai_pool_used_ratio{pool="filling"}', values: 0.8+0x20 }
      - { series: 'shimai_pool_disks{pool="filling"}', values: 2+0x20 }
      - { series: 'shimai_pool_thin{pool="thin"}', values: 1+0x20 }
      - { series: 'shimai_pool_size_bytes{pool="thin"}', values: 100+0x20 }
      - { series: 'shimai_pool_free_bytes{pool="thin"}', values: 21+0x20 }
      - { series: 'shimai_pool_used_ratio{pool="thin"}', values: 0.79+0x20 }
      - { series: 'shimai_pool_disks{pool="thin"}', values: 2+0x20 }
      - { series: 'shimai_pool_up{pool="gone"}', values: 0+0x20 }
      - { series: 'shimai_pool_disks{pool="gone"}', values: 1+0x20 }
      - { series: 'shimai_schedule_interval_seconds{name="late",schedule="backup"}', values: 120+0x20 }
      - { series: 'shimai_schedule_last_success_timestamp_seconds{name="late",schedule="backup"}', values: 100+0x20 }
      - { series: 'shimai_schedule_created_timestamp_seconds{name="late",schedule="backup"}', values: -9000+0x20 }
      - { series: 'shimai_schedule_interval_seconds{name="punctual",schedule="backup"}', values: 120+0x20 }
      - { series: 'shimai_schedule_last_success_timestamp_seconds{name="punctual",schedule="backup"}', values: 800+0x20 }
      - { series: 'shimai_schedule_created_timestamp_seconds{name="punctual",schedule="backup"}', values: -9000+0x20 }
      - { series: 'shimai_schedule_interval_seconds{name="never",schedule="backup"}', values: 120+0x20 }
      - { series: 'shimai_schedule_last_success_timestamp_seconds{name="never",schedule="backup"}', values: 0+0x20 }
      - { series: 'shimai_schedule_created_timestamp_seconds{name="never",schedule="backup"}', values: -9000+0x20 }
      - { series: 'shimai_schedule_interval_seconds{name="new",schedule="backup"}', values: 120+0x20 }
      - { series: 'shimai_schedule_last_success_timestamp_seconds{name="new",schedule="backup"}', values: 0+0x20 }
      - { series: 'shimai_schedule_created_timestamp_seconds{name="new",schedule="backup"}', values: 800+0x20 }
      - { series: 'shimai_certificate_expiry_timestamp_seconds{file="soon"}', values: 2500000+0x20 }
      - { series: 'shimai_certificate_expiry_timestamp_seconds{file="later"}', values: 2700000+0x20 }
    promql_expr_test:
      - expr: sum without (severity, alertstate) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="ShimaiPoolLow",pool="low"}', value: 1 }
          - { labels: '{alertname="ShimaiThinPoolFilling",pool="filling"}', value: 1 }
          - { labels: '{alertname="ShimaiPoolUnavailable",pool="gone"}', value: 1 }
          - { labels: '{alertname="ShimaiScheduleOverdue",name="late",schedule="backup"}', value: 1 }
          - { labels: '{alertname="ShimaiScheduleOverdue",name="never",schedule="backup"}', value: 1 }
          - { labels: '{alertname="ShimaiCertificateExpiring",file="soon"}', value: 1 }
