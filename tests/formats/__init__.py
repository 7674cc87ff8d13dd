"""Compatibility tests against golden files written by each version."""
