"""The task lifecycle: submission, claims, outcomes, failures, dependencies, groups and schedules."""
