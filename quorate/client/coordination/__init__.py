"""Locks, semaphores, elections, barriers and the other coordination primitives.

Everything that a client holds is owned by a session, which the client renews in the background. The client trusts a
grant only while its own clock proves that the cluster cannot have reassigned it.
"""
