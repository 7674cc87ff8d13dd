"""Fit Django's PostgreSQL connection pools to a worker, which has more threads than a default pool has connections.

Invariants:
- A size that the project has set is never changed.
- Importing the project opens no pool, because a pool has threads, which would prevent the worker from being forked.
"""

from typing import Any

from django.db import connections

from quorate.connections.callers import is_test_mode_active
from quorate.scheduling.model.hooks import Hook, on_worker_start

DEFAULT_MIN_SIZE = 1
"""Replaces psycopg's four connections, which every isolated worker would open for its single thread."""
DEFAULT_MAX_SIZE = 100_000
"""A pool grows only while a thread waits. The number of threads therefore limits it, as it does without a pool."""


def list_hooks() -> list[Hook]:
    return [size_pools] if _list_pooled() else []


@on_worker_start
def size_pools() -> None:
    """Let each pool without a `max_size` have a connection for every thread that needs one."""
    if is_test_mode_active():
        return
    for connection in _list_pooled():
        options = connection.settings_dict["OPTIONS"]
        sizes = {} if options["pool"] is True else dict(options["pool"])
        if sizes.get("max_size") is None:
            sizes.setdefault("min_size", DEFAULT_MIN_SIZE)
            sizes["max_size"] = DEFAULT_MAX_SIZE
            connection.settings_dict["OPTIONS"] = options | {"pool": sizes}
            connection.pool.resize(sizes["min_size"], sizes["max_size"])  # An import may have created the pool.


def _list_pooled() -> list[Any]:
    aliases = [alias for alias, entry in connections.settings.items() if entry["OPTIONS"].get("pool")]
    return [connections[alias] for alias in aliases if connections[alias].vendor == "postgresql"]
