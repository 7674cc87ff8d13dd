"""The in-memory Raft log. Every change is also recorded in the write-ahead log.

PySyncObj uses this object as its journal, through `add`, indexing and the camel-case methods.

Invariants:

- The first element is the base: the index and term of the entry before the first retained one.
- `RaftState.last_index` and `flushed_index` are updated with every change.
- Only an entry that conflicts with the log truncates it, and never at or below the commit index. Contents are compared
  as well as terms, because a reverted disk can cause an index and term to be used twice.
- A configuration takes effect as soon as it is appended (Raft thesis, section 4.1).
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator
from math import inf
from operator import itemgetter
from typing import Annotated
from zlib import crc32

import msgspec

from quorate.consensus.protocol.bounds import MAX_APPEND_ENTRIES
from quorate.consensus.protocol.codec import UndecodableError
from quorate.consensus.protocol.levels import pack
from quorate.consensus.protocol.members import Members, RaftConfig, RaftMember
from quorate.consensus.protocol.messages import EntryId
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.protocol.revocations import MAX_REVOCATIONS, Revocation, Revocations
from quorate.consensus.raft.core.state import RaftState
from quorate.consensus.storage.wal import WriteAheadLog
from quorate.consensus.storage.wal_format import StateDigest
from quorate.consensus.storage.wal_recovery import Entry

REGULAR, NO_OP, CONFIG = b"\x00", b"\x01", b"\x02"
"""The entry types, stored in the first byte of a command."""


_configs = msgspec.msgpack.Decoder(
    tuple[Members, Annotated[list[Revocation], msgspec.Meta(max_length=MAX_REVOCATIONS)]]
)


def encode_config(members: dict[PeerId, RaftMember], revocations: Revocations) -> bytes:
    """Encode a configuration entry."""
    return CONFIG + pack((members, list(revocations.values())))


def check_entry_type(command: bytes) -> None:
    if command[:1] not in (REGULAR, NO_OP, CONFIG):
        raise UndecodableError(f"unknown entry type {command[:1].hex()}")


class CommittedConflictError(Exception):
    """An entry conflicts with a committed one, which only a faulty leader or a reverted disk can cause."""


class RaftLog:
    def __init__(
        self, wal: WriteAheadLog, state: RaftState, base: tuple[int, int], entries: list[Entry], config: RaftConfig
    ) -> None:
        self.wal = wal
        self._state = state
        self._entries: list[Entry] = [(NO_OP, *base), *entries]
        self.base_index = base[0]
        state.last_index = self._entries[-1][1]
        self._configs = [config]
        self.on_config: Callable[[RaftConfig], object] = lambda _config: None
        """Called whenever the active configuration changes."""
        for command, index, _ in entries:
            if index > config.index and command[:1] == CONFIG:
                self._configs.append(decode_config(command, index))
        state.config = self._configs[-1]
        state.flushed_to(base[0])
        self._flushing_index = base[0]
        self.flushed_term = 0
        self._flushing_term = 0
        self.saved_commit = 0
        """The highest commit index that the write-ahead log or a snapshot records, or will after the next flush."""
        self.save_commit_at = inf
        """The time by which `save_commit` must be called, or infinity if nothing has advanced since its last call."""
        self.take_digest: Callable[[], StateDigest | None] = lambda: None
        """Returns the digest of the entries that were applied since its last call, if there are any."""

    # --- queries

    @property
    def last_term(self) -> int:
        return self._entries[-1][2]

    def has(self, index: int) -> bool:
        """Return whether the log knows the term of entry `index`.

        It knows the terms of all entries that it still holds, and of the last entry that compaction removed.
        """
        return self.base_index <= index <= self._entries[-1][1]

    def has_command(self, index: int) -> bool:
        """Return whether the log has an entry at this index that goes to the state machine."""
        return self.has(index) and self.entry(index)[0][:1] == REGULAR

    def term_at(self, index: int) -> int:
        return self._entries[index - self.base_index][2]

    def entry(self, index: int) -> Entry:
        return self._entries[index - self.base_index]

    def checksum_at(self, index: int) -> int:
        """Return a checksum that identifies the log up to `index`, or 0 if compaction has removed too much.

        It covers the entries back to the last regular one, which its timestamps and operation IDs make unique.
        """
        checksum = 0
        for at in range(index - self.base_index, 0, -1):
            command = self._entries[at][0]
            checksum = crc32(command, checksum)
            if command[:1] == REGULAR:
                return checksum
        return 0

    def identify(self, index: int) -> EntryId:
        return EntryId(index, self.term_at(index), self.checksum_at(index))

    def term_starts(self, last: int) -> Iterator[int]:
        """Yield the index of the first entry of each term that begins after the base and no later than `last`."""
        at = 0
        while (at := bisect_right(self._entries, self._entries[at][2], key=itemgetter(2))) <= last - self.base_index:
            yield self.base_index + at

    def conflicts_with(self, other: EntryId) -> bool:
        """Return whether this log is known to hold a different entry at the index of `other`."""
        if not self.has(other.index):
            return False
        if self.term_at(other.index) != other.term:
            return True
        return other.checksum != 0 and self.checksum_at(other.index) not in (0, other.checksum)

    def read(self, first: int, count: int) -> list[Entry]:
        at = first - self.base_index
        return self._entries[at : at + count] if at >= 0 else []

    def batch(self, first: int, limit_bytes: int) -> list[Entry]:
        """Return entries from `first` up to about `limit_bytes`, but at least one."""
        at = first - self.base_index
        stop = at
        size = 0
        end = min(len(self._entries), at + MAX_APPEND_ENTRIES)
        while stop < end and size < limit_bytes:
            size += len(self._entries[stop][0])
            stop += 1
        return self._entries[at:stop]

    # --- configuration

    @property
    def config(self) -> RaftConfig:
        return self._configs[-1]

    def config_at(self, index: int) -> RaftConfig:
        """Return the configuration in effect at `index`, which must not precede the last compacted entry."""
        return next(config for config in reversed(self._configs) if config.index <= index or config is self._configs[0])

    def bootstrap(self, config: RaftConfig) -> None:
        """Set the initial configuration."""
        self._configs = [config]
        self._activate_config()

    def _activate_config(self) -> None:
        self._state.config = self._configs[-1]
        self.on_config(self._configs[-1])

    # --- changes

    def propose(self, command: bytes) -> None:
        """Append an entry in the current term. Call this only on the leader."""
        self.add(command, self._state.last_index + 1, self._state.term)

    def add(self, command: bytes, index: int, term: int) -> None:
        """Store an entry unless the log already has it. A conflicting entry and all later ones are discarded first.

        Raises:
            CommittedConflictError: The conflicting entry is committed.
        """
        if index <= self._state.last_index:
            if self.entry(index) == (command, index, term):
                return
            if index <= self._state.committed:
                raise CommittedConflictError(index)
            self._state.counters.truncations += 1
            self.truncate_from(index)
        self._entries.append((command, index, term))
        self._state.last_index = index
        self.wal.append(index, term, command)
        if command[:1] == CONFIG:
            self._configs.append(decode_config(command, index))
            self._activate_config()

    def truncate_from(self, index: int) -> None:
        """Discard the entries from `index` onwards."""
        del self._entries[index - self.base_index :]
        self.wal.truncate(index, self.last_term)
        self._state.last_index = self._entries[-1][1]
        self._state.flushed_to(min(self._state.flushed_index, index - 1))
        self._flushing_index = min(self._flushing_index, index - 1)
        if self._configs[-1].index >= index:
            while self._configs[-1].index >= index:
                self._configs.pop()
            self._activate_config()

    def reset(self, index: int, term: int, config: RaftConfig) -> None:
        """Discard the whole log and continue from a durable snapshot."""
        self._entries = [(NO_OP, index, term)]
        self.base_index = index
        self._configs = [config]
        self.wal.reset(index, term)
        self._state.last_index = self._flushing_index = index
        self._state.flushed_to(index)
        self._activate_config()

    def covered_to(self, index: int) -> None:
        """Treat entries up to `index` as flushed, because a durable snapshot covers them."""
        self._state.flushed_to(max(self._state.flushed_index, index))
        self._flushing_index = max(self._flushing_index, index)

    def compact_to(self, index: int) -> None:
        """Drop the applied entries up to `index` from memory, remembering only the index and term of the last one."""
        obsolete = index - self.base_index
        if obsolete <= 0:
            return
        self._entries[: obsolete + 1] = [(NO_OP, *self._entries[obsolete][1:])]
        self.base_index = index
        newest = self.config_at(index)
        self._configs = [newest, *(config for config in self._configs if config.index > max(index, newest.index))]

    def restore_commit(self, index: int) -> None:
        """Adopt the commit index that was found at startup, so that the entries are applied without a leader."""
        self.saved_commit = index
        self._state.committed_to(index)

    def save_commit(self) -> None:
        """Add the commit index and a digest of the applied state to the write-ahead log, if either has advanced."""
        self.save_commit_at = inf
        digest = self.take_digest()
        if digest is not None or self._state.committed > self.saved_commit:
            self.saved_commit = self._state.committed
            self.wal.save_commit(self.saved_commit, digest)

    def on_flush_started(self) -> None:
        """Remember the last index and the term in the batch being flushed."""
        self._flushing_index = self._state.last_index
        self._flushing_term = self.wal.term

    def flushed(self) -> None:
        """Mark the batch being flushed as durable."""
        self._state.flushed_to(self._flushing_index)
        self.flushed_term = self._flushing_term

    # --- PySyncObj's journal interface

    def __getitem__(self, position: int) -> Entry:
        return self._entries[position]

    def __len__(self) -> int:
        return len(self._entries)

    def setCurrentTerm(self, term: int, vote: str | None) -> None:  # noqa: N802 - name required by PySyncObj
        if (term, vote) != (self.wal.term, self.wal.vote):
            self.wal.save_hard_state(term, vote)

    def getCurrentTerm(self) -> int:  # noqa: N802 - name required by PySyncObj
        return self.wal.term

    def getVotedForNodeId(self) -> str | None:  # noqa: N802 - name required by PySyncObj
        return self.wal.vote

    def getRaftCommitIndex(self) -> int:  # noqa: N802 - name required by PySyncObj
        return self.base_index

    setRaftCommitIndex = staticmethod(id)  # noqa: N815 - name required by PySyncObj
    """Does nothing, at the cost of no Python call. `FlushGate` decides when the commit index is saved."""

    def onOneSecondTimer(self) -> None:  # noqa: N802 - name required by PySyncObj
        """Ignore PySyncObj's periodic timer, because `FlushGate` schedules all disk writes."""


def decode_config(command: bytes, index: int) -> RaftConfig:
    """Decode a configuration entry. Raise one of `codec.DECODE_ERRORS` if it is malformed."""
    members, revocations = _configs.decode(command[1:])
    return RaftConfig(index, members, {entry.id: entry for entry in revocations})
