"""Checkers for work done in minority partitions (islands) and for its reconciliation."""
