# Alerts and objectives for Prometheus: `rule_files: [alerts.rules.yaml]`. Each peer is scraped at /metrics.
# `runbook`: the page that says what to do, in this folder. `for` is longer than what a cluster heals by itself.
groups:
  - name: quorate objectives
    rules:
      # 99.9 % of all requests are answered, over 30 days: no 5xx but for want of a quorum asked of an island.
      - record: quorate:answered:ratio_rate5m
        expr: 1 - sum(rate(quorate_http_requests_total{status=~"5.."}[5m])) / sum(rate(quorate_http_requests_total[5m]))
      - alert: QuorateErrorBudgetBurns
        expr: quorate:answered:ratio_rate5m < 1 - 14.4 * 0.001
        for: 5m
        labels: {severity: page}
        annotations: {summary: "A month's errors are used up in two days", runbook: restarts.md}
      # 99 % of submissions are on the disks of a majority within 250 ms.
      - alert: QuorateSubmissionsSlow
        expr: histogram_quantile(0.99, sum by (le) (rate(quorate_http_request_seconds_bucket{operation="submit"}[5m]))) > 0.25
        for: 10m
        labels: {severity: ticket}
        annotations: {summary: "Submissions take longer than the objective", runbook: leadership.md}
  - name: quorate
    rules:
      - alert: QuorateNoLeader
        expr: max by (cluster) (quorate_has_leader) == 0
        for: 30s
        labels: {severity: page}
        annotations: {summary: "No peer knows a leader: nothing is accepted", runbook: recovery.md}
      - alert: QuoratePeerCutOff
        expr: quorate_stale_seconds > 30
        for: 1m
        labels: {severity: page}
        annotations: {summary: "{{ $labels.instance }} has not heard the majority", runbook: partitions.md}
      - alert: QuoratePeerNotReady
        expr: min by (instance, check) (quorate_check) == 0
        for: 5m
        labels: {severity: ticket}
        annotations: {summary: "{{ $labels.instance }}: {{ $labels.check }}", runbook: restarts.md}
      - alert: QuorateStateDiffers
        expr: quorate_quarantined == 1
        labels: {severity: page}
        annotations: {summary: "{{ $labels.instance }} differs from the majority and serves nothing", runbook: restarts.md}
      - alert: QuorateClockOff
        expr: abs(quorate_clock_skew_seconds) > 1
        for: 5m
        labels: {severity: ticket}
        annotations: {summary: "The clock of {{ $labels.instance }} is off; it will not lead", runbook: leadership.md}
      - alert: QuorateTasksWithoutPeer
        expr: max by (reason) (quorate_waiting_tasks{reason="no_suitable_peer"}) > 0
        for: 10m
        labels: {severity: ticket}
        annotations: {summary: "Tasks wait for a peer that nobody is", runbook: ../guide/why.md}
      - alert: QuorateCircuitOpen
        expr: max by (kind, name) (quorate_breaker_open) == 1
        for: 10m
        labels: {severity: ticket}
        annotations: {summary: "{{ $labels.kind }} {{ $labels.name }} keeps failing", runbook: ../guide/breakers.md}
