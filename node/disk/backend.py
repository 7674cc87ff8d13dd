"""Select the storage backend for the WAL and snapshots: the data directory or a plugin.

Task history always stays in SQLite in the data directory.

Invariant: data that a backend reports as flushed must survive power loss. The durability guarantee depends on this.
"""

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Protocol

from quorate.consensus.protocol.ports import Disk
from quorate.node.config import ClusterConfig
from quorate.node.disk.directory import open_disk


class Storage(Disk, Protocol):
    def close(self) -> None:
        """Close the storage and stop its callbacks. Writes that were not yet reported as flushed may be lost."""


class StorageFactory(Protocol):
    """A storage plugin. It is called once on the event loop at startup and may raise OSError."""

    def __call__(
        self,
        directory: Path,
        loop: asyncio.AbstractEventLoop,
        on_flushed: Callable[[int], None],
        on_failed: Callable[[OSError], None],
        /,
    ) -> Storage: ...


def resolve_storage(config: ClusterConfig, installed: Mapping[str, StorageFactory]) -> StorageFactory:
    """Return the configured backend, or the default one. Raises ConfigError if the plugin is not installed."""
    if config.storage is None:
        return open_disk
    return config.find_plugin("storage", config.storage, "storage plugin", installed)
