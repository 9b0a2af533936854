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
          - { labels: '{alertname="ShimaiLastDrill",cluster_name="idle"}', value: 1 }
          - { labels: '{alertname="ShimaiNoQuorum",instance="a"}', value: 1 }
          - { labels: '{alertname="ShimaiNodeSilent",instance="b"}', value: 1 }
