"""The log: entries in memory, each change of it recorded in the journal.

Laws:
- The first element is the *base*: the index and term of the entry before the first one that is kept.
- What the state says of the log (`last_index`, `flushed_index`) is told it at once.
- The configuration in force is the newest one in the log, from the moment it is appended (Raft thesis, section 4.1).

PySyncObj sees this object as its journal and uses `add`, `deleteEntriesFrom`, indexing, slicing, `len` and the term
and vote.
"""

from collections.abc import Callable, Sequence
from typing import overload

import msgspec

from quorate.consensus.protocol.members import RaftConfig, RaftMember
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.state import RaftState
from quorate.consensus.storage.wal import WriteAheadLog

Entry = tuple[bytes, int, int]
"""(command, index, term)."""

REGULAR, NO_OP, CONFIG = b"\x00", b"\x01", b"\x02"
"""The first byte of a command."""


_members = msgspec.msgpack.Decoder(dict[PeerId, RaftMember])


def encode_config(members: dict[PeerId, RaftMember]) -> bytes:
    """The command of an entry that puts a configuration into force."""
    return CONFIG + msgspec.msgpack.encode(members)


class RaftLog:
    def __init__(
        self, journal: WriteAheadLog, state: RaftState, base: tuple[int, int], entries: list[Entry], config: RaftConfig
    ) -> None:
        self._wal = journal
        self._state = state
        self._entries: list[Entry] = [(NO_OP, *base), *entries]
        state.last_index = self._entries[-1][1]
        self._configs = [config]
        self.on_config: Callable[[RaftConfig], object] = _ignore_config
        """Told at once when another configuration is in force."""
        for command, index, _ in entries:
            if index > config.index and command[:1] == CONFIG:
                self._configs.append(_config(command, index))
        state.config = self._configs[-1]
        state.flushed_to(base[0])
        self._flushing_index = base[0]
        self.term, self.vote = journal.term, journal.vote
        self.flushed_term = 0
        self._flushing_term = 0

    # --- what everybody asks ------------------------------------------------------------------------------------------

    @property
    def base_index(self) -> int:
        return self._entries[0][1]

    @property
    def base_term(self) -> int:
        return self._entries[0][2]

    @property
    def last_term(self) -> int:
        return self._entries[-1][2]

    def has(self, index: int) -> bool:
        """The base counts: its term is known."""
        return self._entries[0][1] <= index <= self._entries[-1][1]

    def term_at(self, index: int) -> int:
        return self._entries[index - self._entries[0][1]][2]

    def matches(self, index: int, term: int) -> bool:
        """Unless another term is known for that entry, which is not after the last one."""
        at = index - self._entries[0][1]
        return at < 0 or self._entries[at][2] == term

    def entry(self, index: int) -> Entry:
        return self._entries[index - self._entries[0][1]]

    def batch(self, first: int, limit_bytes: int) -> tuple[list[Entry], int]:
        """Entries from `first` on up to about that size, at least one, and their size."""
        at = first - self._entries[0][1]
        stop, size, end = at, 0, len(self._entries)
        while stop < end and size < limit_bytes:
            size += len(self._entries[stop][0])
            stop += 1
        return self._entries[at:stop], size

    # --- configuration ------------------------------------------------------------------------------------------------

    @property
    def config(self) -> RaftConfig:
        return self._configs[-1]

    def config_at(self, index: int) -> RaftConfig:
        """In force at that index, which is not before the base."""
        return next(config for config in reversed(self._configs) if config.index <= index or config is self._configs[0])

    def bootstrap(self, config: RaftConfig) -> None:
        """The configuration before any entry."""
        self._configs = [config]
        self._activate_config()

    def _activate_config(self) -> None:
        self._state.config = self._configs[-1]
        self.on_config(self._configs[-1])

    # --- changes ------------------------------------------------------------------------------------------------------

    def propose(self, command: bytes) -> None:
        """At a leader: the next entry, of its term."""
        self.add(command, self._state.last_index + 1, self._state.term)

    def add(self, command: bytes, index: int, term: int) -> None:
        self._entries.append((command, index, term))
        self._state.last_index = index
        self._wal.append(index, term, command)
        if command[:1] == CONFIG:
            self._configs.append(_config(command, index))
            self._activate_config()

    def truncate_from(self, index: int) -> None:
        """Entries from `index` on are void."""
        del self._entries[index - self._entries[0][1] :]
        self._wal.truncate(index, self.last_term)
        self._state.last_index = self._entries[-1][1]
        self._state.flushed_to(min(self._state.flushed_index, index - 1))
        self._flushing_index = min(self._flushing_index, index - 1)
        if self._configs[-1].index >= index:
            while self._configs[-1].index >= index:
                self._configs.pop()
            self._activate_config()

    def reset(self, index: int, term: int, config: RaftConfig) -> None:
        """A durable snapshot covers everything up to `index`; what is here does not continue it."""
        self._entries = [(NO_OP, index, term)]
        self._configs = [config]
        self._wal.reset(index, term)
        self._state.last_index = self._flushing_index = index
        self._state.flushed_to(index)
        self._activate_config()

    def covered_to(self, index: int) -> None:
        """A durable snapshot covers everything up to `index`, which is in the log."""
        self._state.flushed_to(max(self._state.flushed_index, index))
        self._flushing_index = max(self._flushing_index, index)

    def compact_to(self, index: int) -> None:
        """Entries up to `index` are not needed in memory any more; it becomes the base."""
        needless = index - self._entries[0][1]
        if needless <= 0:
            return
        _, base_index, base_term = self._entries[needless]
        self._entries[: needless + 1] = [(NO_OP, base_index, base_term)]
        newest = self.config_at(index)
        self._configs = [newest, *(config for config in self._configs if config.index > max(index, newest.index))]
        self.covered_to(index)

    def save_hard_state(self, term: int, vote: str | None) -> None:
        if (term, vote) != (self.term, self.vote):
            self.term, self.vote = term, vote
            self._wal.save_hard_state(term, vote)

    def on_flush_started(self) -> None:
        """Everything up to here is in the batch that is being written."""
        self._flushing_index = self._state.last_index
        self._flushing_term = self.term

    def flushed(self) -> None:
        """That batch is durable."""
        self._state.flushed_to(self._flushing_index)
        self.flushed_term = self._flushing_term

    # --- PySyncObj's names --------------------------------------------------------------------------------------------

    def deleteEntriesFrom(self, place: int) -> None:  # noqa: N802 - the engine's name
        self.truncate_from(self._entries[0][1] + place)

    @overload
    def __getitem__(self, place: int) -> Entry: ...
    @overload
    def __getitem__(self, place: slice) -> Sequence[Entry]: ...
    def __getitem__(self, place: int | slice) -> Entry | Sequence[Entry]:
        return self._entries[place]

    def __len__(self) -> int:
        return len(self._entries)

    def setCurrentTerm(self, term: int, vote: str | None) -> None:  # noqa: N802 - the engine's name
        self.save_hard_state(term, vote)

    def getCurrentTerm(self) -> int:  # noqa: N802 - the engine's name
        return self.term

    def getVotedForNodeId(self) -> str | None:  # noqa: N802 - the engine's name
        return self.vote

    def getRaftCommitIndex(self) -> int:  # noqa: N802 - the engine's name
        return self.base_index

    def setRaftCommitIndex(self, index: int) -> None:  # noqa: N802 - the engine's name
        """Volatile, as in the paper: a new leader's first entry tells it."""

    def onOneSecondTimer(self) -> None:  # noqa: N802 - the engine's name
        """Nothing is written behind anybody's back."""


def _config(command: bytes, index: int) -> RaftConfig:
    return RaftConfig(index, _members.decode(command[1:]))


def _ignore_config(_config: RaftConfig) -> None:
    """While the log is being read."""
