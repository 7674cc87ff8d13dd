"""The handler runtime: the registry, the handler context with its staged effects, and built-in handlers."""
