"""Simulated clients, and the generators of their random operations."""
