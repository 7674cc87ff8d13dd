"""Task execution: the peer's session, choosing and claiming tasks, and committing their outcomes."""
