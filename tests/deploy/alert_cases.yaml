# Unit tests for `promtool test rules`. Each alert stays silent, fires and clears.
rule_files: [../../deploy/prometheus/alerts.rules.yaml, ../../deploy/prometheus/application.rules.yaml]
evaluation_interval: 1m
tests:
  - name: 10% of the tasks fail for 20 minutes
    interval: 1m
    input_series:
      - {series: 'quorate_tasks_finished_total{cluster="shop", instance="a", state="succeeded"}', values: 0+90x70}
      - {series: 'quorate_tasks_finished_total{cluster="shop", instance="b", state="succeeded"}', values: 0+90x70}
      - {series: 'quorate_tasks_finished_total{cluster="shop", instance="a", state="failed"}', values: 0x19 0+10x20 200x30}
      - {series: 'quorate_tasks_finished_total{cluster="shop", instance="b", state="failed"}', values: 0x19 0+10x20 200x30}
      - {series: 'quorate_tasks_finished_total{cluster="shop", instance="a", state="cancelled"}', values: 0+500x70}
    alert_rule_test:
      - {eval_time: 19m, alertname: QuorateTaskFailureRateHigh}
      - eval_time: 38m
        alertname: QuorateTaskFailureRateHigh
        exp_alerts:
          - exp_labels: {cluster: shop, severity: page}
            exp_annotations:
              summary: 10% of the tasks failed in the last 10 minutes
              runbook: quorate docs operations/monitoring#tasks-are-failing
      - {eval_time: 55m, alertname: QuorateTaskFailureRateHigh}

  - name: three failed tasks that three peers report are not nine
    interval: 1m
    input_series:
      - {series: 'quorate_tasks_finished_total{cluster="shop", instance="a", state="failed"}', values: 0x19 3x20}
      - {series: 'quorate_tasks_finished_total{cluster="shop", instance="b", state="failed"}', values: 0x19 3x20}
      - {series: 'quorate_tasks_finished_total{cluster="shop", instance="c", state="failed"}', values: 0x19 3x20}
    alert_rule_test:
      - {eval_time: 27m, alertname: QuorateTaskFailureRateHigh}

  - name: two workflows have diverged for 10 minutes, and are being tried again at one scrape
    interval: 1m
    input_series:
      - {series: 'quorate_stalled_tasks{cluster="shop", instance="a", reason="diverged"}', values: 0x4 2x2 0 2x5 0x9}
    alert_rule_test:
      - {eval_time: 9m, alertname: QuorateWorkflowsDiverged}
      - eval_time: 11m
        alertname: QuorateWorkflowsDiverged
        exp_alerts:
          - exp_labels: {cluster: shop, severity: ticket}
            exp_annotations:
              summary: The code of 2 workflows no longer matches their journals
              runbook: quorate docs operations/stalled-tasks#a-workflow-has-diverged
      - {eval_time: 18m, alertname: QuorateWorkflowsDiverged}

  - name: the compensations of two workflows have failed, and a third workflow has diverged
    interval: 1m
    input_series:
      - {series: 'quorate_stalled_tasks{cluster="shop", instance="a", reason="needs_intervention"}', values: 0x4 2x9 0x9}
      - {series: 'quorate_stalled_tasks{cluster="shop", instance="a", reason="diverged"}', values: 1x24}
    alert_rule_test:
      - {eval_time: 9m, alertname: QuorateTasksNeedIntervention}
      - eval_time: 11m
        alertname: QuorateTasksNeedIntervention
        exp_alerts:
          - exp_labels: {cluster: shop, reason: needs_intervention, severity: ticket}
            exp_annotations:
              summary: 2 tasks are stalled with the reason needs_intervention
              runbook: quorate docs operations/stalled-tasks
      - {eval_time: 18m, alertname: QuorateTasksNeedIntervention}

  - name: held runs block two schedules for 10 minutes
    interval: 1m
    input_series:
      - {series: 'quorate_blocked_schedules{cluster="shop", instance="a"}', values: 0x4 2x2 0 2x5 0x9}
    alert_rule_test:
      - {eval_time: 9m, alertname: QuorateSchedulesBlocked}
      - eval_time: 11m
        alertname: QuorateSchedulesBlocked
        exp_alerts:
          - exp_labels: {cluster: shop, severity: ticket}
            exp_annotations:
              summary: Held tasks keep 2 schedules from starting new runs
              runbook: quorate docs operations/stalled-tasks#a-schedule-is-blocked
      - {eval_time: 18m, alertname: QuorateSchedulesBlocked}

  - name: failed workflows keep three signals for 10 minutes
    interval: 1m
    input_series:
      - {series: 'quorate_dropped_signals{cluster="shop", instance="a"}', values: 0x4 3x9 0x9}
    alert_rule_test:
      - {eval_time: 9m, alertname: QuorateSignalsDropped}
      - eval_time: 11m
        alertname: QuorateSignalsDropped
        exp_alerts:
          - exp_labels: {cluster: shop, severity: ticket}
            exp_annotations:
              summary: 3 signals wait in failed workflows for a retry
              runbook: quorate docs operations/stalled-tasks#signals-wait-for-a-retry
      - {eval_time: 18m, alertname: QuorateSignalsDropped}

  - name: a task waits for 20 minutes
    interval: 1m
    input_series:
      - {series: 'quorate_oldest_ready_task_seconds{cluster="shop", instance="a", queue="mail"}', values: 0+60x20 0x5}
      - {series: 'quorate_oldest_ready_task_seconds{cluster="shop", instance="b", queue="mail"}', values: 0+60x20 0x5}
    alert_rule_test:
      - {eval_time: 14m, alertname: QuorateTaskWaitingTooLong}
      - eval_time: 19m
        alertname: QuorateTaskWaitingTooLong
        exp_alerts:
          - exp_labels: {cluster: shop, queue: mail, severity: ticket}
            exp_annotations:
              summary: A task in queue mail has been ready for more than 10 minutes
              runbook: quorate docs operations/monitoring#tasks-are-waiting
      - {eval_time: 22m, alertname: QuorateTaskWaitingTooLong}

  - name: workers crash on one peer and are recycled on another
    interval: 1m
    input_series:
      - {series: 'quorate_worker_restarts_total{cluster="shop", instance="a", reason="crashed"}', values: 0x19 0+1x6 6x30}
      - {series: 'quorate_worker_restarts_total{cluster="shop", instance="b", reason="recycled"}', values: 0+5x56}
    alert_rule_test:
      - {eval_time: 22m, alertname: QuorateWorkersRestarting}
      - eval_time: 27m
        alertname: QuorateWorkersRestarting
        exp_alerts:
          - exp_labels: {cluster: shop, instance: a, severity: ticket}
            exp_annotations:
              summary: a lost more than 3 worker processes in 15 minutes
              runbook: quorate docs operations/monitoring#workers-are-restarting
      - {eval_time: 45m, alertname: QuorateWorkersRestarting}

  - name: a certificate has 40, 20 and 3 days left, and is then renewed
    interval: 1m
    input_series:
      - series: 'quorate_certificate_expiry_timestamp_seconds{cluster="shop", instance="a", certificate="peer"}'
        values: 3456000x9 1728000x9 259200x9 31536000x9
    alert_rule_test:
      - {eval_time: 9m, alertname: QuorateCertificateExpiresSoon}
      - eval_time: 19m
        alertname: QuorateCertificateExpiresSoon
        exp_alerts:
          - exp_labels: {cluster: shop, instance: a, certificate: peer, severity: ticket}
            exp_annotations:
              summary: The peer certificate of a expires within 30 days
              runbook: quorate docs operations/monitoring#a-certificate-expires
      - {eval_time: 19m, alertname: QuorateCertificateExpiryImminent}
      - eval_time: 29m
        alertname: QuorateCertificateExpiryImminent
        exp_alerts:
          - exp_labels: {cluster: shop, instance: a, certificate: peer, severity: page}
            exp_annotations:
              summary: The peer certificate of a expires within 7 days
              runbook: quorate docs operations/monitoring#a-certificate-expires
      - {eval_time: 31m, alertname: QuorateCertificateExpiresSoon}
      - {eval_time: 31m, alertname: QuorateCertificateExpiryImminent}

  - name: a peer restarts, and is later down for five minutes
    interval: 1m
    input_series:
      - {series: 'up{job="quorate", cluster="shop", instance="a"}', values: 1 0 1 1 0x4 1 1}
      - {series: 'up{job="database", instance="b"}', values: 0x10}
    alert_rule_test:
      - {eval_time: 1m, alertname: QuoratePeerDown}
      - eval_time: 7m
        alertname: QuoratePeerDown
        exp_alerts:
          - exp_labels: {job: quorate, cluster: shop, instance: a, severity: page}
            exp_annotations:
              summary: Prometheus cannot scrape a
              runbook: quorate docs operations/monitoring#a-peer-cannot-be-scraped
      - {eval_time: 10m, alertname: QuoratePeerDown}

  - name: failed readiness probes do not use the error budget, but failed submissions do
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{cluster="shop", instance="a"}', values: 1x50}
      - {series: 'quorate_http_requests_total{cluster="shop", operation="readyz", status="503"}', values: 0+12x50}
      - {series: 'quorate_http_requests_total{cluster="shop", operation="submit", status="201"}', values: 0+90x50}
      - {series: 'quorate_http_requests_total{cluster="shop", operation="submit", status="503"}', values: 0x14 0+10x15 150x20}
    alert_rule_test:
      - {eval_time: 14m, alertname: QuorateErrorBudgetBurn}
      - eval_time: 28m
        alertname: QuorateErrorBudgetBurn
        exp_alerts:
          - exp_labels: {cluster: shop, severity: page}
            exp_annotations:
              summary: The 30-day error budget will be exhausted in two days
              runbook: quorate docs operations/restarts
      - {eval_time: 40m, alertname: QuorateErrorBudgetBurn}

  - name: a damaged copy is repaired at once, and later two values are lost and submitted again
    interval: 1m
    input_series:
      - {series: 'quorate_blobs_corrupt_total{cluster="shop", instance="a"}', values: 0x4 1x14 3x80}
      - {series: 'quorate_blobs_damaged{cluster="shop", instance="a"}', values: 0x19 2x9 0x70}
      - {series: 'quorate_blobs_lost{cluster="shop", instance="a"}', values: 0x19 2x9 0x70}
    alert_rule_test:
      - {eval_time: 4m, alertname: QuorateValuesDamaged}
      - eval_time: 8m
        alertname: QuorateValuesDamaged
        exp_alerts:
          - exp_labels: {cluster: shop, instance: a, severity: ticket}
            exp_annotations:
              summary: a has found damaged copies of large values
              runbook: quorate docs operations/monitoring#large-values-are-damaged-or-lost
      - {eval_time: 90m, alertname: QuorateValuesDamaged}
      - {eval_time: 19m, alertname: QuorateValuesLost}
      - eval_time: 23m
        alertname: QuorateValuesLost
        exp_alerts:
          - exp_labels: {cluster: shop, severity: page}
            exp_annotations:
              summary: No peer has an intact copy of 2 large values
              runbook: quorate docs operations/monitoring#large-values-are-damaged-or-lost
      - {eval_time: 31m, alertname: QuorateValuesLost}

  - name: a disk loses 100 MB per minute until its volume is enlarged
    interval: 1m
    input_series:
      - {series: 'quorate_disk_free_bytes{cluster="shop", instance="a"}', values: 10000000000x9 10000000000-100000000x99 90000000000x60}
      - {series: 'quorate_disk_reserved_bytes{cluster="shop", instance="a"}', values: 67108864x170}
    alert_rule_test:
      - {eval_time: 30m, alertname: QuorateDiskFillingUp}
      - eval_time: 90m
        alertname: QuorateDiskFillingUp
        exp_alerts:
          - exp_labels: {cluster: shop, instance: a, severity: ticket}
            exp_annotations:
              summary: The data disk of a will be full within a day
              runbook: quorate docs operations/monitoring#a-disk-is-filling-up
      - {eval_time: 160m, alertname: QuorateDiskFillingUp}
      - {eval_time: 90m, alertname: QuorateDiskSpaceLow}
      - eval_time: 108m
        alertname: QuorateDiskSpaceLow
        exp_alerts:
          - exp_labels: {cluster: shop, instance: a, severity: page}
            exp_annotations:
              summary: a has less than 1 GiB of usable disk space
              runbook: quorate docs operations/monitoring#a-disk-is-filling-up
      - {eval_time: 111m, alertname: QuorateDiskSpaceLow}

  - name: the failures fill their pool, some expire early, and the operator raises the limit
    interval: 1m
    input_series:
      - {series: 'quorate_retention_usage_ratio{cluster="shop", instance="a", pool="failures", limit="failure_bytes"}', values: 0.5x69 0.9x19 0.45x70}
      - {series: 'quorate_last_early_expiry_timestamp_seconds{cluster="shop", instance="a", pool="failures"}', values: 0x79 4800x80}
      - {series: 'quorate_last_early_expiry_timestamp_seconds{cluster="shop", instance="b", pool="failures"}', values: 0x160}
      - {series: 'quorate_last_early_expiry_timestamp_seconds{cluster="shop", instance="a", pool="history"}', values: 0x89 5400x70}
    alert_rule_test:
      - {eval_time: 69m, alertname: QuorateHistoryAlmostFull}
      - eval_time: 75m
        alertname: QuorateHistoryAlmostFull
        exp_alerts:
          - exp_labels: {cluster: shop, pool: failures, limit: failure_bytes, severity: ticket}
            exp_annotations:
              summary: The failures pool uses 90% of limits.failure_bytes
              runbook: quorate docs operations/monitoring#the-history-is-full
      - {eval_time: 75m, alertname: QuorateFailuresExpiredEarly}
      - eval_time: 85m
        alertname: QuorateFailuresExpiredEarly
        exp_alerts:
          - exp_labels: {cluster: shop, severity: page}
            exp_annotations:
              summary: Failed tasks have expired before the end of their retention, and can no longer be retried
              runbook: quorate docs operations/monitoring#the-history-is-full
      - {eval_time: 85m, alertname: QuorateHistoryExpiredEarly}
      - eval_time: 95m
        alertname: QuorateHistoryExpiredEarly
        exp_alerts:
          - exp_labels: {cluster: shop, severity: ticket}
            exp_annotations:
              summary: Finished tasks and their idempotency keys have expired before the end of their retention
              runbook: quorate docs operations/monitoring#the-history-is-full
      - {eval_time: 95m, alertname: QuorateHistoryAlmostFull}
      - {eval_time: 155m, alertname: QuorateFailuresExpiredEarly}
      - {eval_time: 155m, alertname: QuorateHistoryExpiredEarly}

  - name: one peer gives up on rows that no peer has
    interval: 1m
    input_series:
      - {series: 'quorate_history_rows_lost{cluster="shop", instance="a"}', values: 0x9 12x9 0x10}
      - {series: 'quorate_history_rows_lost{cluster="shop", instance="b"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 9m, alertname: QuorateHistoryLost}
      - eval_time: 15m
        alertname: QuorateHistoryLost
        exp_alerts:
          - exp_labels: {cluster: shop, severity: page}
            exp_annotations:
              summary: No peer has up to 12 rows of the history
              runbook: quorate docs operations/monitoring#part-of-the-history-is-lost
      - {eval_time: 25m, alertname: QuorateHistoryLost}

  - name: an application cannot deliver for 20 minutes, and two of its rows are then rejected
    interval: 1m
    input_series:
      - {series: 'quorate_oldest_transactional_submission_seconds{job="web", instance="1"}', values: 0+60x20 0x20}
      - {series: 'quorate_transactional_submissions{job="web", instance="1", state="rejected"}', values: 0x20 2x9 0x10}
    alert_rule_test:
      - {eval_time: 4m, alertname: QuorateSubmissionsNotDelivered}
      - eval_time: 10m
        alertname: QuorateSubmissionsNotDelivered
        exp_alerts:
          - exp_labels: {job: web, severity: page}
            exp_annotations:
              summary: A transactional submission of web has waited for more than 5 minutes
              runbook: quorate docs operations/monitoring#submissions-are-not-delivered
      - {eval_time: 10m, alertname: QuorateSubmissionsRejected}
      - {eval_time: 25m, alertname: QuorateSubmissionsNotDelivered}
      - eval_time: 25m
        alertname: QuorateSubmissionsRejected
        exp_alerts:
          - exp_labels: {job: web, severity: ticket}
            exp_annotations:
              summary: The cluster has rejected 2 transactional submissions of web
              runbook: quorate docs operations/monitoring#submissions-are-not-delivered
      - {eval_time: 35m, alertname: QuorateSubmissionsRejected}

  - name: one worker finishes its tasks for 20 minutes, and another cannot start its handlers
    interval: 1m
    input_series:
      - {series: 'quorate_check{cluster="shop", instance="stopping", check="running"}', values: 1 0x20}
      - {series: 'quorate_check{cluster="shop", instance="broken", check="running"}', values: 1x21}
      - {series: 'quorate_check{cluster="shop", instance="broken", check="workers"}', values: 0x21}
    alert_rule_test:
      - eval_time: 15m
        alertname: QuoratePeerNotReady
        exp_alerts:
          - exp_labels: {cluster: shop, instance: broken, check: workers, severity: ticket}
            exp_annotations:
              summary: broken fails readiness check workers
              runbook: quorate docs operations/restarts
