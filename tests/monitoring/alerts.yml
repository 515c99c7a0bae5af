# What the rules say of a system whose history is known: tests/monitoring/run.
rule_files:
  - ../../tools/monitoring/alerts.yml
evaluation_interval: 1m

tests:
  # 1 TiB with 500 GiB free; 5 GiB more every hour.
  - name: a pool that will be full within a week is named
    interval: 1m
    input_series:
      - series: ashlar_mdm_pool_free_bytes{instance="mdm1", protection_domain="domain1", pool="pool1"}
        values: 536870912000-89478485x720
      - series: ashlar_mdm_pgs_degraded{instance="mdm1"}
        values: 0x720
    alert_rule_test:
      - eval_time: 12h
        alertname: AshlarFillsUp
        exp_alerts:
          - exp_labels: { severity: warning, protection_domain: domain1, pool: pool1 }
            exp_annotations:
              summary: Storage pool pool1 will be full within a week, if data grows as in the last six hours
              description: Add devices, or remove volumes.

  # The devices of a server that is off have no figures any more; its copies are made elsewhere, which takes room there.
  - name: a server that is away for an hour does not fill a pool
    interval: 1m
    input_series:
      - series: ashlar_sds_device_free_bytes{instance="sds1"}
        values: 500000000000x360 _x60 500000000000x300
      - series: ashlar_sds_device_free_bytes{instance="sds2"}
        values: 500000000000x720
      - series: ashlar_mdm_pool_free_bytes{instance="mdm1", protection_domain="domain1", pool="pool1"}
        values: 500000000000x361 500000000000-5000000000x58 205000000000x300
      - series: ashlar_mdm_pgs_degraded{instance="mdm1"}
        values: 0x360 300x60 0x300
    alert_rule_test:
      - { eval_time: 7h30m, alertname: AshlarFillsUp, exp_alerts: [] }
      - { eval_time: 9h, alertname: AshlarFillsUp, exp_alerts: [] }
      - { eval_time: 12h, alertname: AshlarFillsUp, exp_alerts: [] }

  - name: alerts of the managers are passed on after a while, each kind once
    interval: 1m
    input_series:
      - series: ashlar_mdm_alerts{instance="mdm1", severity="critical", code="groups_not_served"}
        values: 0x9 1x20
      - series: ashlar_mdm_alerts{instance="mdm2", severity="critical", code="groups_not_served"}
        values: _x9 1x20
      - series: ashlar_mdm_leader{instance="mdm1"}
        values: 1x30
    alert_rule_test:
      - { eval_time: 9m, alertname: AshlarCritical, exp_alerts: [] }
      - eval_time: 12m
        alertname: AshlarCritical
        exp_alerts:
          - exp_labels: { severity: critical, code: groups_not_served }
            exp_annotations:
              summary: "groups_not_served: critical Ashlar alert"
              description: "`scli alert list` says what it is about, since when, and what to do."
      - { eval_time: 12m, alertname: AshlarNoLeader, exp_alerts: [] }

  - name: managers without a leader are told, and managers that are all gone
    interval: 1m
    input_series:
      - series: ashlar_mdm_leader{instance="mdm1"}
        values: 0x10 _x20
    alert_rule_test:
      - eval_time: 5m
        alertname: AshlarNoLeader
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: No metadata manager leads
              description: Volumes work, but without failover, repair or changes. Start the missing managers.
      - eval_time: 25m
        alertname: AshlarNoLeader
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: No metadata manager leads
              description: Volumes work, but without failover, repair or changes. Start the missing managers.

  - name: repeated long steps are reported, and a single one is not
    interval: 1m
    input_series:
      - { series: 'ashlar_mdm_step_seconds_bucket{instance="mdm1", le="+Inf"}', values: 0+1000x9 10001+1000x20 }
      - { series: 'ashlar_mdm_step_seconds_bucket{instance="mdm1", le="0.2"}', values: 0+1000x30 }
      - { series: 'ashlar_sds_step_seconds_bucket{instance="sds1", le="+Inf"}', values: 0+1001x30 }
      - { series: 'ashlar_sds_step_seconds_bucket{instance="sds1", le="0.2"}', values: 0+1000x30 }
    alert_rule_test:
      - eval_time: 20m
        alertname: AshlarLongSteps
        exp_alerts:
          - exp_labels: { severity: warning, instance: sds1 }
            exp_annotations:
              summary: sds1 often takes more than 0.2 s for one event
              description: Its host may lack CPU time or memory. Longer steps cause failovers.
