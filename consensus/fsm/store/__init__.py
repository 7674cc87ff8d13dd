"""The replicated tables, the state hash, and the indexes used to schedule tasks."""
