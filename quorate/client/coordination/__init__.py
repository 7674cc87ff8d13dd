"""Locks, semaphores, elections, barriers and the other coordination primitives.

Everything that a client holds is owned by a session, which the client renews in the background. The client tracks the
session's lease on its own clock, and treats a lock as lost before the cluster could give it to another client.
"""
