"""The workers that run handlers, and the peer's pool that supervises them.

The peer uses `pool`, `supervisor`, `worker` and `processes`. A worker process uses `child`, `runner` and the modules
that they import. This package imports nothing itself, so that a worker process does not load the peer's side.

Invariant: the outcome of every started attempt is reported exactly once, on the event-loop thread. A handler's errors
reach the event loop in no other way.
"""
