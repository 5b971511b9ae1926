rule_files: [hafen.rules.yml]
evaluation_interval: 1m
tests:
  - name: an old failure does not fire again after a gap in scraping
    interval: 1m
    input_series:
      - { series: 'hafen_quorum{cluster="c",instance="a"}', values: 1x60 stale _ 1x60 }
      - { series: 'hafen_resource_failures{cluster="c",instance="a",resource="r",node="n"}', values: 1x60 stale _ 1x60 }
    alert_rule_test:
      - { alertname: HafenResourceFailed, eval_time: 76m, exp_alerts: [] }

  - name: a failure during a gap in scraping fires
    interval: 1m
    input_series:
      - { series: 'hafen_quorum{cluster="c",instance="a"}', values: 1x60 stale _x59 1x60 }
      - { series: 'hafen_resource_failures{cluster="c",instance="a",resource="r",node="n"}', values: 1x60 stale _x59 2x60 }
    alert_rule_test:
      - alertname: HafenResourceFailed
        eval_time: 125m
        exp_alerts: &resource_failed
          - exp_labels: { cluster: c, resource: r, node: n, severity: warning }
            exp_annotations: { summary: "c: r has failed on n", description: Run `hafen logs r`. }

  - name: a failure after a cleanup fires
    interval: 1m
    input_series:
      - { series: 'hafen_quorum{cluster="c",instance="a"}', values: 1x120 }
      - { series: 'hafen_resource_failures{cluster="c",instance="a",resource="r",node="n"}', values: 1x30 stale _x29 1x60 }
    alert_rule_test:
      - { alertname: HafenResourceFailed, eval_time: 65m, exp_alerts: *resource_failed }

  - name: a nearly full volume fires
    interval: 1m
    input_series:
      - { series: 'hafen_quorum{cluster="c",instance="a"}', values: 1x20 }
      - { series: 'hafen_volume_used_bytes{cluster="c",instance="a",disk="d"}', values: 80x10 95x10 }
      - { series: 'hafen_volume_available_bytes{cluster="c",instance="a",disk="d"}', values: 20x10 5x10 }
    alert_rule_test:
      - { alertname: HafenVolumeNearlyFull, eval_time: 9m, exp_alerts: [] }
      - alertname: HafenVolumeNearlyFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: { cluster: c, disk: d, severity: warning }
            exp_annotations: { summary: "c: The volume d is nearly full", description: Run `hafen status`. }

  - name: a warning fires, and other problems leave that to their own alerts
    interval: 1m
    input_series:
      - { series: 'hafen_quorum{cluster="c",instance="a"}', values: 1x20 }
      - { series: 'hafen_problem{cluster="c",instance="a",severity="warning",subject="job backup"}', values: 1x20 }
      - { series: 'hafen_problem{cluster="c",instance="a",severity="degraded",subject="node n"}', values: 1x20 }
    alert_rule_test:
      - alertname: HafenWarning
        eval_time: 18m
        exp_alerts:
          - exp_labels: { cluster: c, subject: job backup, severity: warning }
            exp_annotations: { summary: "c: There is a warning about job backup", description: Run `hafen status`. }
