# Alert rules for Prometheus. The managers decide what is wrong; docs/reference/alerts.md has each code and what to do.
groups:
  - name: ashlar
    rules:
      - alert: AshlarCritical
        expr: max by (code) (ashlar_mdm_alerts{severity="critical"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.code }}: critical Ashlar alert"
          description: "`scli alert list` says what it is about, since when, and what to do."
      - alert: AshlarWarning
        expr: max by (code) (ashlar_mdm_alerts{severity="warning"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.code }}: Ashlar warning"
          description: "`scli alert list` says what it is about, since when, and what to do."
      - alert: AshlarNoLeader
        expr: sum(ashlar_mdm_leader) < 1 or absent(ashlar_mdm_leader)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No metadata manager leads
          description: Volumes work, but without failover, repair or changes. Start the missing managers.
      # What a pool can still take, with all copies. While copies are missing or made elsewhere it changes without new data, and nothing is
      # foretold from that.
      - alert: AshlarFillsUp
        expr: |
          predict_linear(max by (protection_domain, pool) (ashlar_mdm_pool_free_bytes)[6h:5m], 7 * 86400) < 0
          unless on () max_over_time(max(ashlar_mdm_pgs_degraded)[6h:5m]) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "Storage pool {{ $labels.pool }} will be full within a week, if data grows as in the last six hours"
          description: Add devices, or remove volumes.
      # A daemon does nothing else during a step. A data server loses its leases after half a second, and a manager its leadership.
      - alert: AshlarLongSteps
        expr: |
          increase(ashlar_mdm_step_seconds_bucket{le="+Inf"}[15m]) - ignoring (le) increase(ashlar_mdm_step_seconds_bucket{le="0.2"}[15m]) > 2
          or
          increase(ashlar_sds_step_seconds_bucket{le="+Inf"}[15m]) - ignoring (le) increase(ashlar_sds_step_seconds_bucket{le="0.2"}[15m]) > 2
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} often takes more than 0.2 s for one event"
          description: Its host may lack CPU time or memory. Longer steps cause failovers.
