"""Locks, semaphores, elections, barriers, votes and client sessions.

See `DESIGN.md` in this package.
"""
