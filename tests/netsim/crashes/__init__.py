"""Crash-consistency and corruption tests."""
