"""HTTP handlers for sessions, locks, semaphores, elections, barriers and votes.

Invariant: wait queues are replicated. A client that repeats its request on another peer keeps its position.
"""
