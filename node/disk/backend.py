"""The interface of a storage backend for the WAL and snapshots: the data directory or a plugin.

Task history always stays in SQLite in the data directory.

Invariant: data that a backend reports as flushed must survive power loss. The durability guarantee depends on this.
"""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from quorate.consensus.protocol.ports import Disk


class Storage(Disk, Protocol):
    def close(self) -> None:
        """Close the storage and stop its callbacks. Writes that were not yet reported as flushed may be lost."""


StorageFactory = Callable[[Path, asyncio.AbstractEventLoop, Callable[[int], None], Callable[[OSError], None]], Storage]
"""A storage plugin. It is called once on the event loop, like `DirectoryDisk`, and may raise OSError."""
