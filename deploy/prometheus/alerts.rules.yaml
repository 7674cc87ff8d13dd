# Prometheus alerting rules. They need the job name and the `cluster` label that prometheus.yaml sets.
# `runbook` is the command that shows the runbook. Each `for` period allows time for automatic recovery.
# Every peer reports the whole cluster's replicated state, so such metrics are aggregated with `max` instead of `sum`.
groups:
  - name: quorate objectives
    rules:
      # Availability objective: 99.9% of requests over 30 days do not get a 5xx response. Probes do not count.
      - record: quorate:availability:ratio_rate5m
        expr: |
          1 - (
            sum by (cluster) (rate(quorate_http_requests_total{operation!~"livez|readyz|metrics", status=~"5.."}[5m]))
            / sum by (cluster) (rate(quorate_http_requests_total{operation!~"livez|readyz|metrics"}[5m]))
            or 0 * max by (cluster) (quorate_has_leader)
          )
      - alert: QuorateErrorBudgetBurn
        expr: quorate:availability:ratio_rate5m < 1 - 14.4 * 0.001
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "The 30-day error budget will be exhausted in two days"
          runbook: quorate docs operations/restarts
      # Latency objective: 99% of submissions are committed within 250 ms.
      - alert: QuorateSubmissionsSlow
        expr: histogram_quantile(0.99, sum by (cluster, le) (rate(quorate_http_request_seconds_bucket{operation="submit"}[5m]))) > 0.25
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "The p99 submission latency exceeds 250 ms"
          runbook: quorate docs operations/leadership
  - name: quorate
    rules:
      - alert: QuoratePeerDown
        expr: up{job="quorate"} == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          runbook: quorate docs operations/monitoring#a-peer-cannot-be-scraped
      - alert: QuorateNoLeader
        expr: max by (cluster) (quorate_has_leader) == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "The cluster has no leader and cannot accept writes"
          runbook: quorate docs operations/recovery
      - alert: QuoratePeerPartitioned
        expr: quorate_stale_seconds > 30
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a quorum"
          runbook: quorate docs operations/partitions
      - alert: QuoratePeerNotReady
        # A stopping worker is not ready for as long as it finishes its tasks.
        expr: |
          min by (cluster, instance, check) (quorate_check) == 0
          unless on (cluster, instance) quorate_check{check="running"} == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} fails readiness check {{ $labels.check }}"
          runbook: quorate docs operations/restarts
      - alert: QuorateStateDiverged
        expr: quorate_quarantined == 1
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has diverged and is quarantined"
          runbook: quorate docs operations/restarts#repair-a-diverged-peer
      - alert: QuorateValuesLost
        expr: max by (cluster) (quorate_blobs_lost) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "No peer has an intact copy of {{ $value }} large values"
          runbook: quorate docs operations/monitoring#large-values-are-damaged-or-lost
      - alert: QuorateHistoryLost
        expr: max by (cluster) (quorate_history_rows_lost) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "No peer has up to {{ $value }} rows of the history"
          runbook: quorate docs operations/monitoring#part-of-the-history-is-lost
      - alert: QuorateHistoryAlmostFull
        expr: max by (cluster, pool, limit) (quorate_retention_usage_ratio) > 0.8
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "The {{ $labels.pool }} pool uses {{ $value | humanizePercentage }} of limits.{{ $labels.limit }}"
          runbook: quorate docs operations/monitoring#the-history-is-full
      - alert: QuorateFailuresExpiredEarly
        expr: time() - max by (cluster) (quorate_last_early_expiry_timestamp_seconds{pool="failures"}) < 3600
        for: 1m
        labels: {severity: page}
        annotations:
          summary: Failed tasks have expired before the end of their retention, and can no longer be retried
          runbook: quorate docs operations/monitoring#the-history-is-full
      - alert: QuorateHistoryExpiredEarly
        expr: time() - max by (cluster) (quorate_last_early_expiry_timestamp_seconds{pool="history"}) < 3600
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: Finished tasks and their idempotency keys have expired before the end of their retention
          runbook: quorate docs operations/monitoring#the-history-is-full
      - alert: QuorateValuesDamaged
        expr: quorate_blobs_damaged + increase(quorate_blobs_corrupt_total[1h]) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has found damaged copies of large values"
          runbook: quorate docs operations/monitoring#large-values-are-damaged-or-lost
      - alert: QuorateDiskFillingUp
        expr: predict_linear(quorate_disk_free_bytes[6h], 86400) - quorate_disk_reserved_bytes < 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "The data disk of {{ $labels.instance }} will be full within a day"
          runbook: quorate docs operations/monitoring#a-disk-is-filling-up
      - alert: QuorateDiskSpaceLow
        expr: (quorate_disk_free_bytes - quorate_disk_reserved_bytes) / 2^30 < 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has less than 1 GiB of usable disk space"
          runbook: quorate docs operations/monitoring#a-disk-is-filling-up
      - alert: QuorateClockSkew
        expr: abs(quorate_clock_skew_seconds) > 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by more than 1 s"
          runbook: quorate docs operations/clocks
      - alert: QuorateClockImplausible
        expr: quorate_clock_implausible == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The clock of {{ $labels.instance }} is unset or has jumped"
          runbook: quorate docs operations/clocks
      - alert: QuorateOverloaded
        expr: sum by (cluster, cause) (rate(quorate_overload_rejections_total[5m])) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "Peers have been rejecting requests for 15 minutes (cause: {{ $labels.cause }})"
          runbook: quorate docs operations/overload
      - alert: QuorateTasksUnschedulable
        expr: max by (cluster, reason) (quorate_waiting_tasks{reason="no_suitable_peer"}) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "No peer meets the requirements of some tasks"
          runbook: quorate docs guide/troubleshooting
      - alert: QuorateWorkflowsDiverged
        expr: max by (cluster) (max_over_time(quorate_stalled_tasks{reason="diverged"}[2m])) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The code of {{ $value }} workflows no longer matches their journals"
          runbook: quorate docs operations/stalled-tasks#a-workflow-has-diverged
      - alert: QuorateTasksNeedIntervention
        expr: max by (cluster, reason) (max_over_time(quorate_stalled_tasks{reason!="diverged"}[2m])) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} tasks are stalled with the reason {{ $labels.reason }}"
          runbook: quorate docs operations/stalled-tasks
      - alert: QuorateSchedulesBlocked
        expr: max by (cluster) (max_over_time(quorate_blocked_schedules[2m])) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Held tasks keep {{ $value }} schedules from starting new runs"
          runbook: quorate docs operations/stalled-tasks#a-schedule-is-blocked
      - alert: QuorateSignalsDropped
        expr: max by (cluster) (quorate_dropped_signals) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} signals wait in failed workflows for a retry"
          runbook: quorate docs operations/stalled-tasks#signals-wait-for-a-retry
      - alert: QuorateCircuitOpen
        expr: max by (cluster, kind, name) (quorate_breaker_open) == 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "The circuit breaker of {{ $labels.kind }} {{ $labels.name }} is open"
          runbook: quorate docs guide/circuit-breakers
      - alert: QuorateAttemptsFailing
        # This includes attempts that will be retried. Adjust the threshold to your workload.
        expr: sum by (cluster, type) (increase(quorate_task_failures_total[15m])) > 10
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "More than 10 attempts failed with {{ $labels.type }} in 15 minutes"
          runbook: quorate docs guide/troubleshooting
      # Tasks that failed permanently, after their retries. Cancelled tasks do not count.
      - record: quorate:task_failure:ratio_rate10m
        expr: |
          max by (cluster) (rate(quorate_tasks_finished_total{state="failed"}[10m]))
          / max by (cluster) (sum without (state) (rate(quorate_tasks_finished_total{state=~"succeeded|failed"}[10m])))
      - alert: QuorateTaskFailureRateHigh
        expr: |
          quorate:task_failure:ratio_rate10m > 0.05
          and max by (cluster) (increase(quorate_tasks_finished_total{state="failed"}[10m])) > 5
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the tasks failed in the last 10 minutes"
          runbook: quorate docs operations/monitoring#tasks-are-failing
      - alert: QuorateTaskWaitingTooLong
        expr: max by (cluster, queue) (quorate_oldest_ready_task_seconds) > 600
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "A task in queue {{ $labels.queue }} has been ready for more than 10 minutes"
          runbook: quorate docs operations/monitoring#tasks-are-waiting
      - alert: QuorateWorkersRestarting
        expr: sum by (cluster, instance) (increase(quorate_worker_restarts_total{reason!="recycled"}[15m])) > 3
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} lost more than 3 worker processes in 15 minutes"
          runbook: quorate docs operations/monitoring#workers-are-restarting
      - alert: QuorateCertificateExpiresSoon
        expr: (quorate_certificate_expiry_timestamp_seconds - time()) / 86400 < 30
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 30 days"
          runbook: quorate docs operations/monitoring#a-certificate-expires
      - alert: QuorateCertificateExpiryImminent
        expr: (quorate_certificate_expiry_timestamp_seconds - time()) / 86400 < 7
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 7 days"
          runbook: quorate docs operations/monitoring#a-certificate-expires
