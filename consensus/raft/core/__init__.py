"""The parts that all Raft components share: the state, the log, the PySyncObj adapter and the disk write queue."""
