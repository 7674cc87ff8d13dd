"""The leader's duties: batching and timestamping entries, firing cron schedules and transferring leadership."""
