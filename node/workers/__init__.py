"""The threads and child processes that run handlers.

Invariant: the outcome of every started attempt is reported exactly once, on the event-loop thread. A handler's errors
reach the event loop in no other way.
"""

from quorate.node.workers.pool import WorkerPool

__all__ = ["WorkerPool"]
