"""The commands for tasks: submission, claims, outcomes, failures, dependencies, retries and schedules."""
