"""The kinds of records the state is made of, beside `Task`.

Law: what stands in a record is replicated, hashed and kept in snapshots; nothing that can be derived from other records
stands in one. Field order is the storage format: append only.
"""

from enum import IntEnum

import msgspec

from quorate.consensus.protocol.commands import Applied, Done, PeerDescriptor, Slots
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, Ms, State, Task, TaskId
from quorate.scheduling.placement.candidate import PeerLoad


class StateCounters(msgspec.Struct, array_like=True, gc=False):
    """The single numbers of the state. None ever falls."""

    index: Count = 0
    term: Count = 0
    elapsed: Ms = 0
    stamp: HlcTimestamp = 0
    seq: Count = 0
    """Tasks accepted so far."""
    fence: Count = 0
    """The last one given out."""
    end_seq: Count = 0
    """Tasks ended so far."""
    lookup_floor: Count = 0
    """The greatest log index at which a task ended whose stub is gone: only history knows of ends up to here."""
    groups: Count = 0
    """Groups accepted so far."""
    version: Count = 0
    """The last one given to a kept value."""
    tickets: Count = 0
    """Places given out so far, in lines and elsewhere."""
    idempotency_seq: Count = 0
    """Commands remembered so far by a key of their own."""
    reconciled: Count = 0
    """Branches and conflicts of islands numbered so far."""
    clients_renewed: Ms = 0
    """Elapsed ms at which a new leader's first entry renewed the sessions of all clients."""
    failures: Count = 0
    """Failures of peers assessed so far."""
    level: Count = 1
    """The feature level (`consensus/protocol/levels.py`): nothing of a higher one is in the log."""


class PeerSession(msgspec.Struct, array_like=True):
    """The life sign of one peer, on which all it holds hangs."""

    peer: str
    incarnation: Count
    ttl_ms: Ms
    expires_elapsed: Instant
    info: PeerDescriptor
    slots: Slots
    running: Count = 0
    """Attempts it holds."""
    load: PeerLoad = PeerLoad()
    """As it said when it was renewed last."""


class NotifyState(IntEnum):
    """What of an ended task is still owed to those that wait for it."""

    PENDING = 1
    """Dependants are told one by one; those up to `Ended.told` have been."""
    COMPLETE = 2


class Tombstone(msgspec.Struct, array_like=True, gc=False):
    """What stays of an ended task until everybody can find it in history: its stub."""

    id: TaskId
    seq: Count
    """0: ended before a submitter looked it up (`Found`); no more is known than state and result."""
    namespace: str
    key: str
    digest: bytes
    state: State
    result: bytes | None
    index: Count
    """Of the log entry in which it ended."""
    end_seq: Count
    until_elapsed: Instant
    """It stays at least so long, and as long as a live task depends on it."""
    size: Count
    """Of arguments and result, as it counts towards `Limits.live_bytes`."""
    packed: bytes
    """The last record, without the result, as msgpack; empty if only looked up."""
    notify_state: NotifyState = NotifyState.COMPLETE
    notified_seq: Count = 0

    @property
    def record(self) -> Task | None:
        """The ended task, complete; None if it was only looked up."""
        if not self.packed:
            return None
        task = unpack_task(self.packed)
        task.result = self.result
        return task


class ProposerRecord(msgspec.Struct, array_like=True, gc=False):
    """One life of one peer, as a sender of operations."""

    peer: str
    incarnation: Count
    floor: Count
    """Its lowest number still unanswered, as it says."""


class ProposalResults(msgspec.Struct, array_like=True):
    """What one entry told one client: the outcomes of its operations by number."""

    peer: str
    incarnation: Count
    index: Count
    results: list[tuple[Count, Applied]]


class PeerLoss(msgspec.Struct, array_like=True):
    """The unexpected end of a session, as long as it may turn out to be part of a greater calamity (`deaths.py`)."""

    peer: str
    incarnation: Count
    counted: list[TaskId]
    """The tasks for which it was counted."""
    awaited: list[str]
    """The peers that have shown no life since, in order."""


class HandlerRecord(msgspec.Struct, array_like=True, gc=False):
    """A handler that a session has offered once. `declared`: what the last session said of it that said anything."""

    name: str
    declared: Declaration | None = None


class IdempotencyRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What was told of a command that came with a key of its own (`once.py`)."""

    key: str
    number: Count
    """They are forgotten in the order in which they came."""
    until: Instant
    """Elapsed ms."""
    digest: bytes
    """Of the command."""
    result: Done


PURGED_BLOCK_SIZE = 4_096
"""Ends in one record: half a kilobyte."""


class PurgedBlock(msgspec.Struct, array_like=True, gc=False):
    """Which of the ends `block * FORGOTTEN_BLOCK` and following were forgotten: one bit each, the lowest first."""

    block: Count
    bits: bytes


unpack_task = msgspec.msgpack.Decoder(Task).decode
