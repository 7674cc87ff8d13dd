"""The task lifecycle: submission, claims, outcomes, failures, dependencies and schedules."""
