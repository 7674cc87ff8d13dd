"""Restore the plugin's simulated `cluster` fixture, which the parent conftest overrides, and check its responses."""

from quorate.testing.plugin_fixture import cluster
from tests.openapi_contract import openapi_contract

__all__ = ["cluster", "openapi_contract"]
