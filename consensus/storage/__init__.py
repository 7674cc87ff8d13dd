"""The on-disk formats: the write-ahead log, snapshots and backups."""
