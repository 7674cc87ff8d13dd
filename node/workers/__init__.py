"""The workers that run handlers, and the peer's pool that supervises them.

- `pool` is the peer's side. It assigns attempts to workers, and starts, watches and replaces the workers.
- `process` is the worker's side. It runs the attempts.
- `protocol` has the messages and the shared memory through which the two sides communicate.

The packages import nothing themselves, so that a worker process does not load the peer's side.

Invariant: the outcome of every started attempt is reported exactly once, on the event-loop thread. A handler's errors
reach the event loop in no other way.
"""
