"""Rules for retries, recovery, priority, dependencies, votes, deadlocks and leases."""
