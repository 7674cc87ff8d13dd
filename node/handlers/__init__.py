"""Support for task handlers: their registry, the context that `quorate.current()` returns, and built-in handlers."""
