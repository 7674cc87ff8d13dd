"""A folder between the page cache and the disk: what a crash may leave of it.

Laws:
- A sector (512 bytes) of an un-synced write reaches the disk whole or not at all, in any order; of a sector written
  several times any version may stand there, the older ones included.
- Making, renaming and removing a name is durable after the folder's own sync, which a sync and a rename bring with
  them; before, any choice of them may have happened.
- A killed process loses nothing it had written; what it had not synced stays at risk until somebody syncs it.

Folders are values to their users: `copy` costs three small dictionaries, the bytes are shared.
"""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

import msgspec

from quorate.consensus.protocol.ports import Create, DiskOp, Remove, Rename, Sync, Write

SECTOR = 512


class UniformSource(Protocol):
    def random(self) -> float: ...


class Inode(msgspec.Struct, frozen=True):
    """`data`: as the cache shows it; `durable`: as it was last synced; `pending`: writes since, in order."""

    data: bytes = b""
    durable: bytes = b""
    pending: tuple[tuple[int, bytes], ...] = ()

    def with_write(self, offset: int, data: bytes) -> "Inode":
        image = self.data.ljust(offset, b"\0")
        image = image[:offset] + data + image[offset + len(data) :]
        return Inode(image, self.durable, (*self.pending, (offset, data)))

    def synced(self) -> "Inode":
        return Inode(self.data, self.data)

    def after_power_loss(self, chance: UniformSource, keep: float) -> bytes:
        """Its bytes after a power loss; `keep`: the share of un-synced sectors that reached the disk."""
        if not self.pending:
            return self.data
        length = self._surviving_length(chance, keep)
        image = bytearray(self.durable.ljust(length, b"\0"))
        for sector, versions in self._sector_versions().items():
            at = sector * SECTOR
            if at >= length:
                continue
            if chance.random() < keep:
                image[at : at + SECTOR] = versions[-1]
            else:
                version = int(chance.random() * len(versions))
                if version:
                    image[at : at + SECTOR] = versions[version - 1]
        return bytes(image[:length])

    def _surviving_length(self, chance: UniformSource, keep: float) -> int:
        """A file that grew may have any length between."""
        low, high = len(self.durable), len(self.data)
        if high <= low or chance.random() < keep:
            return max(low, high)
        grown = int(chance.random() * (high - low + 1))
        return low + grown - grown % (SECTOR if chance.random() < 0.5 else 1)

    def _sector_versions(self) -> dict[int, list[bytes]]:
        """What stood in each sector after each un-synced write to it."""
        image = bytearray(self.durable.ljust(len(self.data), b"\0"))
        versions: dict[int, list[bytes]] = {}
        for offset, data in self.pending:
            image[offset : offset + len(data)] = data
            for sector in range(offset // SECTOR, (offset + len(data) + SECTOR - 1) // SECTOR):
                versions.setdefault(sector, []).append(bytes(image[sector * SECTOR : (sector + 1) * SECTOR]))
        return versions


class DirectoryChange(NamedTuple):
    """A change of the folder that is not synced. `number`: of the file that gets the name; 0: it goes."""

    name: str
    inode: int
    old_name: str = ""
    """The name it had before (a rename)."""


class CrashDirectory:
    def __init__(self) -> None:
        self._inodes: dict[int, Inode] = {}
        self._cache: dict[str, int] = {}
        self._disk: dict[str, int] = {}
        self._unsynced_changes: tuple[DirectoryChange, ...] = ()
        self._dirty: frozenset[int] = frozenset()
        """Files this process has written to and not synced."""
        self._has_dirty_names = False
        """This process has changed names that are not synced."""
        self._next_inode = 1

    @classmethod
    def from_files(cls, files: dict[str, bytes]) -> "CrashDirectory":
        """All of it durable."""
        folder = cls()
        for name, data in files.items():
            folder._inodes[folder._next_inode] = Inode(data, data)
            folder._cache[name] = folder._next_inode
            folder._next_inode += 1
        folder._disk = dict(folder._cache)
        return folder

    def copy(self) -> "CrashDirectory":
        twin = CrashDirectory()
        twin._inodes, twin._cache, twin._disk = dict(self._inodes), dict(self._cache), dict(self._disk)
        twin._unsynced_changes, twin._dirty, twin._next_inode = self._unsynced_changes, self._dirty, self._next_inode
        twin._has_dirty_names = self._has_dirty_names
        return twin

    # --- looking

    def visible(self) -> dict[str, bytes]:
        """What a process sees that opens the folder now."""
        return {name: self._inodes[number].data for name, number in sorted(self._cache.items())}

    def durable(self) -> dict[str, bytes]:
        """What surely survives: every name that is durable, with its synced bytes."""
        return {name: self._inodes[number].durable for name, number in sorted(self._disk.items())}

    def read(self, name: str) -> bytes:
        if name not in self._cache:
            raise FileNotFoundError(name)
        return self._inodes[self._cache[name]].data

    def names(self) -> list[str]:
        return sorted(self._cache)

    # --- what a process does

    def execute(self, ops: Sequence[DiskOp]) -> None:
        for op in ops:
            self._execute_one(op)

    def execute_partially(self, op: DiskOp, share: float) -> None:
        """Part of one operation: of a write the first sectors (a kernel copies page by page into its cache); of a
        rename the new name, without the folder's sync.
        """
        match op:
            case Write(name, offset, data):
                cut = (offset + int(len(data) * share)) // SECTOR * SECTOR
                if cut > offset:
                    self._execute_one(Write(name, offset, data[: cut - offset]))
            case Rename(old, new):
                self._rename(old, new)
            case _:
                return

    def finish_batch(self) -> None:
        """Everything this process did is durable; what an earlier one left un-synced in other files is not."""
        for number in self._dirty & self._inodes.keys():
            self._inodes[number] = self._inodes[number].synced()
        self._dirty = frozenset()
        if self._has_dirty_names:
            self._sync_names()

    def reopen(self) -> None:
        """The process was killed; the next one knows nothing of what is not synced."""
        self._dirty = frozenset()
        self._has_dirty_names = False

    def lose_power(self, chance: UniformSource, keep: float, keep_names: float) -> dict[str, bytes]:
        """A folder as it may be found afterwards."""
        names = dict(self._disk)
        for naming in self._unsynced_changes:
            if chance.random() >= keep_names:
                continue
            names.pop(naming.old_name, None)
            names.pop(naming.name, None)
            if naming.inode:
                names[naming.name] = naming.inode
        return {name: self._inodes[number].after_power_loss(chance, keep) for name, number in sorted(names.items())}

    # --- inside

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
        """A name never points at bytes that are not there yet."""
        number = self._cache.pop(old)
        self._sync(number)
        self._cache[new] = number
        self._record_change(DirectoryChange(new, number, old))

    def _record_change(self, naming: DirectoryChange) -> None:
        self._unsynced_changes += (naming,)
        self._has_dirty_names = True

    def _sync(self, number: int) -> None:
        self._inodes[number] = self._inodes[number].synced()
        self._dirty -= {number}

    def _sync_names(self) -> None:
        self._disk = dict(self._cache)
        kept = set(self._disk.values())
        self._unsynced_changes = ()
        self._has_dirty_names = False
        self._inodes = {number: inode for number, inode in self._inodes.items() if number in kept}
