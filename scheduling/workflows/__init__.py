"""The deterministic part of running a workflow."""
