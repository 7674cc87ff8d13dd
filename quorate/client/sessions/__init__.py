"""Client sessions and the lock acquisitions that they own. The public classes in `coordination` build on these."""
