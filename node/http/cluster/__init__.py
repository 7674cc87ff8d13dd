"""HTTP handlers for operating and monitoring the cluster: health, membership, backup, metrics and events."""
