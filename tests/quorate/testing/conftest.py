"""Restore the plugin's simulated `cluster` fixture, which the parent conftest overrides."""

from quorate.testing.plugin import cluster

__all__ = ["cluster"]
