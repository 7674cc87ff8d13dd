"""Administration outside a running peer: joining a cluster, disaster recovery and restoring backups."""
