"""A model of a directory's page cache and disk, used to generate possible states after a crash.

Invariants:
- Each 512-byte sector of an unsynced write reaches the disk atomically, in any order. If a sector was written several
  times, any version may survive.
- Creating, renaming or removing a file is durable only after a directory sync, which `Sync` and `Rename` include.
  Before that, any subset of the changes may survive.
- Killing a process loses no written data, but unsynced data stays at risk until it is synced.

`copy` is cheap, because copies share the file contents.
"""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

import msgspec

from quorate.consensus.protocol.ports import Create, DiskOp, Remove, Rename, Sync, Write

SECTOR = 512


class UniformSource(Protocol):
    def random(self) -> float: ...


class Inode(msgspec.Struct, frozen=True):
    """The contents of one file.

    Attributes:
        data: Contents in the page cache.
        durable: Contents at the last sync.
        pending: Writes since the last sync, in order, as (offset, data).
    """

    data: bytes = b""
    durable: bytes = b""
    pending: tuple[tuple[int, bytes], ...] = ()

    def with_write(self, offset: int, data: bytes) -> "Inode":
        image = self.data.ljust(offset, b"\0")
        image = image[:offset] + data + image[offset + len(data) :]
        return Inode(image, self.durable, (*self.pending, (offset, data)))

    def synced(self) -> "Inode":
        return Inode(self.data, self.data)

    def after_power_loss(self, rng: UniformSource, keep: float) -> bytes:
        """Return the contents after a power loss in which each unsynced sector survives with probability `keep`."""
        if not self.pending:
            return self.data
        length = self._surviving_length(rng, keep)
        image = bytearray(self.durable.ljust(length, b"\0"))
        for sector, versions in self._sector_versions().items():
            at = sector * SECTOR
            if at >= length:
                continue
            if rng.random() < keep:
                image[at : at + SECTOR] = versions[-1]
            else:
                version = int(rng.random() * len(versions))
                if version:
                    image[at : at + SECTOR] = versions[version - 1]
        return bytes(image[:length])

    def _surviving_length(self, rng: UniformSource, keep: float) -> int:
        """Pick the file's length after a power loss, between its length at the last sync and its current length."""
        low, high = len(self.durable), len(self.data)
        if high <= low or rng.random() < keep:
            return max(low, high)
        grown = int(rng.random() * (high - low + 1))
        return low + grown - grown % (SECTOR if rng.random() < 0.5 else 1)

    def _sector_versions(self) -> dict[int, list[bytes]]:
        """Return the contents of each sector after each unsynced write to it."""
        image = bytearray(self.durable.ljust(len(self.data), b"\0"))
        versions: dict[int, list[bytes]] = {}
        for offset, data in self.pending:
            image[offset : offset + len(data)] = data
            for sector in range(offset // SECTOR, (offset + len(data) + SECTOR - 1) // SECTOR):
                versions.setdefault(sector, []).append(bytes(image[sector * SECTOR : (sector + 1) * SECTOR]))
        return versions


class DirectoryChange(NamedTuple):
    """An unsynced change that links `name` to `inode`, or removes `name` if `inode` is 0."""

    name: str
    inode: int
    old_name: str = ""
    """The previous name, if the change is a rename."""


class CrashDirectory:
    """A directory that tracks which writes and name changes are durable."""

    def __init__(self) -> None:
        self._inodes: dict[int, Inode] = {}
        self._cache: dict[str, int] = {}
        self._disk: dict[str, int] = {}
        self._unsynced_changes: tuple[DirectoryChange, ...] = ()
        self._dirty: frozenset[int] = frozenset()
        """Inodes that the current process has written but not synced."""
        self._has_dirty_names = False
        """Whether the current process has made unsynced directory changes."""
        self._next_inode = 1

    @classmethod
    def from_files(cls, files: dict[str, bytes]) -> "CrashDirectory":
        """Create a directory in which all the given files are durable."""
        directory = cls()
        for name, data in files.items():
            directory._inodes[directory._next_inode] = Inode(data, data)
            directory._cache[name] = directory._next_inode
            directory._next_inode += 1
        directory._disk = dict(directory._cache)
        return directory

    def copy(self) -> "CrashDirectory":
        clone = CrashDirectory()
        clone._inodes, clone._cache, clone._disk = dict(self._inodes), dict(self._cache), dict(self._disk)
        clone._unsynced_changes, clone._dirty, clone._next_inode = self._unsynced_changes, self._dirty, self._next_inode
        clone._has_dirty_names = self._has_dirty_names
        return clone

    # --- queries

    def visible(self) -> dict[str, bytes]:
        """Return the files as a process would read them now."""
        return {name: self._inodes[number].data for name, number in sorted(self._cache.items())}

    def durable(self) -> dict[str, bytes]:
        """Return the files and contents that are guaranteed to survive a power loss."""
        return {name: self._inodes[number].durable for name, number in sorted(self._disk.items())}

    def read(self, name: str) -> bytes:
        if name not in self._cache:
            raise FileNotFoundError(name)
        return self._inodes[self._cache[name]].data

    def names(self) -> list[str]:
        return sorted(self._cache)

    # --- operations

    def execute(self, ops: Sequence[DiskOp]) -> None:
        for op in ops:
            self._execute_one(op)

    def execute_partially(self, op: DiskOp, fraction: float) -> None:
        """Execute only the beginning of a disk operation, as if a crash had interrupted it.

        A write stores only its first sectors. A rename takes place, but the directory is not synced.
        """
        match op:
            case Write(name, offset, data):
                cut = (offset + int(len(data) * fraction)) // SECTOR * SECTOR
                if cut > offset:
                    self._execute_one(Write(name, offset, data[: cut - offset]))
            case Rename(old, new):
                self._rename(old, new)
            case _:
                return

    def finish_batch(self) -> None:
        """Sync the current process's changes. Files left dirty by an earlier process stay unsynced."""
        for number in self._dirty & self._inodes.keys():
            self._inodes[number] = self._inodes[number].synced()
        self._dirty = frozenset()
        if self._has_dirty_names:
            self._sync_names()

    def reopen(self) -> None:
        """Simulate a restart after a kill. The new process does not know which files still have unsynced writes."""
        self._dirty = frozenset()
        self._has_dirty_names = False

    def lose_power(self, rng: UniformSource, keep: float, keep_names: float) -> dict[str, bytes]:
        """Return one possible set of files after a power loss."""
        names = dict(self._disk)
        for change in self._unsynced_changes:
            if rng.random() >= keep_names:
                continue
            names.pop(change.old_name, None)
            names.pop(change.name, None)
            if change.inode:
                names[change.name] = change.inode
        return {name: self._inodes[number].after_power_loss(rng, keep) for name, number in sorted(names.items())}

    # --- internals

    def _execute_one(self, op: DiskOp) -> None:
        match op:
            case Write(name, offset, data):
                number = self._cache.get(name) or self._create(name)
                self._inodes[number] = self._inodes[number].with_write(offset, data)
                self._dirty |= {number}
            case Sync(name):
                self._sync(self._cache[name])
                self._sync_names()
            case Create(name, size):
                number = self._create(name)
                self._inodes[number] = Inode().with_write(0, bytes(size))
                self._dirty |= {number}
            case Rename(old, new):
                self._rename(old, new)
                self._sync_names()
            case Remove(name):
                if self._cache.pop(name, 0):
                    self._record_change(DirectoryChange(name, 0))

    def _create(self, name: str) -> int:
        number, self._next_inode = self._next_inode, self._next_inode + 1
        self._inodes[number] = Inode()
        self._cache[name] = number
        self._record_change(DirectoryChange(name, number))
        return number

    def _rename(self, old: str, new: str) -> None:
        """Sync and then rename a file, so that the new name never refers to unwritten data."""
        number = self._cache.pop(old)
        self._sync(number)
        self._cache[new] = number
        self._record_change(DirectoryChange(new, number, old))

    def _record_change(self, change: DirectoryChange) -> None:
        self._unsynced_changes += (change,)
        self._has_dirty_names = True

    def _sync(self, number: int) -> None:
        self._inodes[number] = self._inodes[number].synced()
        self._dirty -= {number}

    def _sync_names(self) -> None:
        self._disk = dict(self._cache)
        linked = set(self._disk.values())
        self._unsynced_changes = ()
        self._has_dirty_names = False
        self._inodes = {number: inode for number, inode in self._inodes.items() if number in linked}
