"""Guards: a resource refuses whoever comes late.

Law: a resource remembers the highest fence it has seen, and refuses every smaller one and whoever has none. The number
is compared and written where the work is done, under one lock or in one transaction: what is looked at first and done
later is not guarded. Each kind of resource has a module of its own (`sql`, `files`, `http`), and nothing here asks the
cluster anything.
"""

from quorate.guards.fence import FenceRejectedError, fence_from_env

__all__ = ["FenceRejectedError", "fence_from_env"]
