"""Fencing guards, which let a database, file or HTTP service reject writes from a former lock holder.

A guarded resource stores the highest fencing token it has seen, and rejects a lower or missing one. The check and the
write must happen under one lock or in one transaction. Guards never contact the cluster.
"""

from quorate.guards.fence import FenceRejectedError, fence_from_env

__all__ = ["FenceRejectedError", "fence_from_env"]
