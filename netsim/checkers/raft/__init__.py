"""Checkers for Raft's safety properties, membership changes, reads and log timestamps."""
