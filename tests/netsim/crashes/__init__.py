"""Crash-consistency and corruption tests on the real on-disk formats.

Invariants: flushed data survives any crash. Corruption of flushed data is either detected or harmless.
"""
