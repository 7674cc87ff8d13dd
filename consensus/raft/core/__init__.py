"""The state, log, engine and flush gate that all Raft components share."""
