"""Run a command only while a lease is held, and kill it before the lease can be reassigned. See DESIGN.md.

This package does not contact the cluster. The caller supplies the lock or leadership as a `HeldLease`.
"""
