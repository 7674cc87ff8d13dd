"""A peer's replica of the cluster state: proposals, linearizable reads, events and task history."""
