"""Read-only views of the replicated state."""
