"""Rules for retries, recovery, priority, dependencies, group modes, votes, deadlocks and leases."""
