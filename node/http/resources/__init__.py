"""HTTP handlers for groups, schedules, the key-value store and the other resources that support tasks."""
