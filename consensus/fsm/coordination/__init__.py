"""Locks, semaphores, elections, barriers, votes, rate limiters and client sessions.

See `DESIGN.md` in this package.
"""
