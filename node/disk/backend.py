"""Where a peer keeps its log and its snapshots: in its data folder, or wherever a plug-in puts them.

Law: a storage is `ports.Disk` and nothing more. What it reports as flushed must outlive a loss of power: the whole
cluster's promises stand on that. The history of ended tasks stays in the folder, in SQLite.
"""

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Protocol

from quorate.consensus.protocol.ports import Disk
from quorate.node.config import ClusterConfig, ConfigError
from quorate.node.disk.directory import open_disk


class Storage(Disk, Protocol):
    def close(self) -> None:
        """Nothing is reported any more; what was submitted may or may not be durable."""


class StorageFactory(Protocol):
    """The plug-in: called once, on the loop, when the peer starts. Raises OSError."""

    def __call__(
        self,
        folder: Path,
        loop: asyncio.AbstractEventLoop,
        on_flushed: Callable[[list[int]], None],
        on_failed: Callable[[OSError], None],
        /,
    ) -> Storage: ...


def resolve_storage(config: ClusterConfig, installed: Mapping[str, StorageFactory]) -> StorageFactory:
    """What the file names, or the folder. Raises ConfigError if it is not installed."""
    if config.storage is None:
        return open_disk
    found = installed.get(config.storage)
    if found is not None:
        return found
    message = f"got {config.storage!r}, expected one of {', '.join(installed) or 'none: no storage is installed'}"
    fix = "leave it out for the data folder, or install the package whose plug-in it is (docs/guide/plugins.md)"
    raise ConfigError([config.source.problem("storage", message, fix)])
