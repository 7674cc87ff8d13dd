"""Commands for schedules, task configs, rollouts, circuit breakers, namespaces and the key-value store."""
