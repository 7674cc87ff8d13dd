"""Resources that tasks use: key-value entries, configs, namespaces, pauses, breakers, rollouts and join tokens."""
