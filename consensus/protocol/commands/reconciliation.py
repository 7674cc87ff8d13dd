"""What an island did, told to the log when the cut is over."""

from typing import Annotated, Literal

import msgspec

from quorate.consensus.protocol.commands.tasks import FinishOp
from quorate.scheduling.model.task import NewTask
from quorate.scheduling.model.types import Count, HlcTimestamp, Ms, TaskId

RESULTS_MAX = 1_000
"""Of one command."""
ATTEMPTS_MAX = 10_000_000
"""Of one deed: each counts as one of the log's, whose sum must stay a number that can be stored."""


class PartitionEpisode(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """One cut as one peer lived it."""

    peer: str
    started_ms: Ms
    """When it last heard a majority, by its own wall clock; with `peer`, the name of the branch."""
    healed_ms: Ms
    seen: tuple[str, ...] = ()
    """The peers it saw meanwhile, itself included, sorted."""


class OfflineResult(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """What an island did for one task."""

    task: TaskId
    new: NewTask | None
    """As an outbox accepted it; None: the log had granted the attempt before the cut."""
    fence: Count
    """Of that attempt; 0: it was begun without one."""
    peer: str
    """That ran it."""
    attempts: Annotated[int, msgspec.Meta(ge=0, le=ATTEMPTS_MAX)]
    """On the island."""
    started_stamp: HlcTimestamp
    ended_stamp: HlcTimestamp
    ops: tuple[FinishOp, ...]
    """As in `Finish`: a result with what was staged, or an error."""
    record: bytes = b""
    """The ended task of that id or key, as msgpack, if it has left the stubs."""


class Reconcile(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="reconcile"):
    """Deeds of a branch, in order; those it has told before change nothing. `looked_at`: history was readable up to
    this index when records were looked up.

    Done value: for each deed what became of it: `taken`, `joined`, `conflict` or `known`. It may be shorter than the
    deeds: those that follow are to be looked up and told again.
    """

    episode: PartitionEpisode
    first: Count
    """The number of the first of these in its branch, from 0."""
    results: Annotated[tuple[OfflineResult, ...], msgspec.Meta(max_length=RESULTS_MAX)]
    last: bool
    """Nothing more follows."""
    lookup_index: Count = 0


ConflictResolution = Literal["cluster", "island", "merge", "undo"]
"""Whose result stands; what makes one of both; the cluster's, and what the island did is undone."""


class ResolveConflict(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="resolve"):
    """A person decides an open conflict. Done value: its phase and outcome."""

    conflict: Count
    resolution: ConflictResolution
    principal: str = ""
