# Alerts for the metrics that an application exposes about its transactional submissions. Add this file to `rule_files`,
# and scrape the application. `runbook` is the command that shows the runbook.
groups:
  - name: quorate-application
    rules:
      - alert: QuorateSubmissionsNotDelivered
        expr: max by (job) (quorate_oldest_transactional_submission_seconds) > 300
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "A transactional submission of {{ $labels.job }} has waited for more than 5 minutes"
          runbook: quorate docs operations/monitoring#submissions-are-not-delivered
      - alert: QuorateSubmissionsRejected
        expr: max by (job) (quorate_transactional_submissions{state="rejected"}) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "The cluster has rejected {{ $value }} transactional submissions of {{ $labels.job }}"
          runbook: quorate docs operations/monitoring#submissions-are-not-delivered
