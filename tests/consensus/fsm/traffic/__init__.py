"""Seeded generators of random commands for state machine tests."""
