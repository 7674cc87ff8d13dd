"""HTTP handlers for sessions, locks, semaphores, elections, barriers, votes and rate limiters.

Invariant: wait queues are replicated. A client that repeats its request on another peer keeps its position.
"""
