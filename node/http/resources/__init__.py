"""HTTP handlers for schedules, the key-value store and the other resources that support tasks."""
