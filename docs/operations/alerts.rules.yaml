# Prometheus alerting rules. Load them with `rule_files: [alerts.rules.yaml]` and scrape /metrics on every peer.
# `runbook` is a page relative to this directory. Each `for` period allows time for automatic recovery.
groups:
  - name: quorate objectives
    rules:
      # Availability objective: 99.9% of requests over 30 days do not get a 5xx response.
      - record: quorate:availability:ratio_rate5m
        expr: 1 - sum(rate(quorate_http_requests_total{status=~"5.."}[5m])) / sum(rate(quorate_http_requests_total[5m]))
      - alert: QuorateErrorBudgetBurn
        expr: quorate:availability:ratio_rate5m < 1 - 14.4 * 0.001
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "The 30-day error budget will be exhausted in two days"
          runbook: restarts.md
      # Latency objective: 99% of submissions are committed within 250 ms.
      - alert: QuorateSubmissionsSlow
        expr: histogram_quantile(0.99, sum by (le) (rate(quorate_http_request_seconds_bucket{operation="submit"}[5m]))) > 0.25
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "The p99 submission latency exceeds 250 ms"
          runbook: leadership.md
  - name: quorate
    rules:
      - alert: QuorateNoLeader
        expr: max by (cluster) (quorate_has_leader) == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "The cluster has no leader and cannot accept writes"
          runbook: recovery.md
      - alert: QuoratePeerPartitioned
        expr: quorate_stale_seconds > 30
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a quorum"
          runbook: partitions.md
      - alert: QuoratePeerNotReady
        expr: min by (instance, check) (quorate_check) == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} fails readiness check {{ $labels.check }}"
          runbook: restarts.md
      - alert: QuorateStateDiverged
        expr: quorate_quarantined == 1
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has diverged and is quarantined"
          runbook: restarts.md
      - alert: QuorateClockSkew
        expr: abs(quorate_clock_skew_seconds) > 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by more than 1 s"
          runbook: leadership.md
      - alert: QuorateOverloaded
        expr: sum by (cause) (rate(quorate_overload_rejections_total[5m])) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "Peers have been rejecting requests for 15 minutes (cause: {{ $labels.cause }})"
          runbook: overload.md
      - alert: QuorateTasksUnschedulable
        expr: max by (reason) (quorate_waiting_tasks{reason="no_suitable_peer"}) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "No peer meets the requirements of some tasks"
          runbook: ../guide/troubleshooting.md
      - alert: QuorateCircuitOpen
        expr: max by (kind, name) (quorate_breaker_open) == 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "The circuit breaker of {{ $labels.kind }} {{ $labels.name }} is open"
          runbook: ../guide/circuit-breakers.md
      - alert: QuorateAttemptsFailing
        # This includes attempts that will be retried. Adjust the threshold to your workload.
        expr: sum by (type) (increase(quorate_task_failures_total[15m])) > 10
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "More than 10 attempts failed with {{ $labels.type }} in 15 minutes"
          runbook: ../guide/troubleshooting.md
