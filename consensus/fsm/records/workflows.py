"""The records of workflows and their journals."""

from typing import Literal, NamedTuple

import msgspec

from quorate.scheduling.model.journal import Ended, Hold, JournalEntry
from quorate.scheduling.model.published import BEFORE_START, Moment
from quorate.scheduling.model.task import NewTask
from quorate.scheduling.model.types import Count, FencingToken, TaskError, TaskId

InheritedFate = Literal["drop", "pass_on", "discard"]
"""What becomes of the signals for which a run was started, if it ends without reading them.

- `drop`: they start no further run, and wait in a failed run for a manual retry. This is the initial value.
- `pass_on`: they go to the next run. This is set once the run has read a signal with start, is cancelled or has ended.
- `discard`: they are given up, because the run was cancelled by force.
"""
_decode_entries = msgspec.msgpack.Decoder(list[JournalEntry]).decode


class WorkflowRecord(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """The state of a workflow that must be known without reading its journal.

    Invariant: a retry and a restart keep only the fields that their copies name, so a new field is reset by default.
    """

    task: TaskId
    depth: Count = 1
    """The number of workflows in the chain that ends with this one."""
    length: Count = 0
    size_bytes: Count = 0
    chunks: Count = 0
    """The number of `JournalChunk` records, which hold the `length` entries and their `size_bytes`."""
    restarts: Count = 0
    version: str = ""
    """The pinned handler version, or "" while the journal has no `Started` entry."""
    children: list[TaskId] = []
    """The children whose `Ended` entry is outstanding."""
    signals: Count = 0
    """The number of `Signalled` entries in the journal, including the read and the withdrawn ones."""
    signals_read: dict[str, Count] = {}
    """The highest counts that `WorkflowStatus.signals_read` has had. A retry may deliver these signals again."""
    signals_passed_on: Count = 0
    """How many of the journal's signals went to another run."""
    inherited_until: Count = 0
    """The highest `backlog_number` of the signals for which this run was started."""
    seen: Count = 0
    """The highest number of journal entries that any attempt has reported as processed."""
    progress: tuple[float, float | None, str] | None = None
    next_number: Count = 0
    """The lowest `AppendJournal.number` that the current attempt has not used."""
    waiting_for: str | None = None
    """The reason of the suspension, or None if the workflow is not suspended."""
    hold: Hold = ""
    """Why the workflow is held or stalled, or "" if it is neither."""
    timed_out: bool = False
    """Whether an attempt has timed out and the workflow has not advanced since."""
    cancellation: str | None = None
    """The reason of the requested cancellation, if any."""
    cancellation_error: TaskError | None = None
    """The error with which the workflow fails after its cleanup, if its total timeout requested the cancellation."""
    is_cancellation_new: bool = False
    """Whether the cancellation was requested after the latest attempt had started."""
    raised_type: str | None = None
    """`Raised.error_type` if the function has raised an exception, and otherwise None."""
    is_closed: bool = False
    """Whether the workflow has ended, or has failed and runs its failure handler."""
    failed_dependencies: tuple[TaskId, ...] = ()
    """The dependencies without a result at the start. A replay must not see the result of a later retry."""
    signal_bytes: Count = 0
    """The part of `size_bytes` that the signals take."""
    awaited: tuple[str, ...] = ()
    """The names of the signals for which the body last reported a wait, and which have not arrived since."""
    observations: Count = 0
    """The number of `Observed` entries."""
    observation_bytes: Count = 0
    cached_fence: FencingToken = 0
    """Until the next attempt starts, the fencing token of the attempt whose function is cached, or 0."""
    resumed_fence: FencingToken = 0
    """The value of `cached_fence` when the latest attempt started. No other attempt's function may be continued."""
    cached_on: tuple[str, Count] | None = None
    """The ID and incarnation of the peer that ran the attempt `cached_fence`. It means nothing while that is 0."""
    published_moments: dict[str, Moment] | None = None
    """The moment at which the code set each value in `TaskRuntime.published`."""
    undeclared_signals: tuple[str, ...] = ()
    """`WorkflowStatus.undeclared_signals`. Peers accept any value for these names."""
    awaited_children: bytes = b""
    """`Suspend.awaited_children`, while the workflow is blocked."""
    has_started: bool = False
    """Whether an attempt has started since the submission or the latest retry."""
    has_choice: bool = False
    """Whether the operator has chosen where the latest retry continues. That covers the child workflows too."""
    inherited_fate: InheritedFate = "drop"
    backlog: Count = 0
    """Identifies the unread signals that are not in the journal yet, or is 0. See `workflows/backlogs.py`."""
    backlog_signals: Count = 0
    backlog_bytes: Count = 0
    earlier_children: list[TaskId] = []
    """The unfinished children from before the latest restart, whose outcomes no journal receives."""

    @property
    def all_children(self) -> list[TaskId]:
        return self.earlier_children + self.children

    @property
    def awaited_signals(self) -> tuple[str, ...]:
        """The signals that would let the workflow continue. It has none while it needs an operator."""
        return () if self.hold else self.awaited

    @property
    def unread_signals(self) -> int:
        """The number of signals in the journal and the backlog that the workflow has neither read nor passed on."""
        return max(0, self.signals - self.signals_passed_on - sum(self.signals_read.values())) + self.backlog_signals

    def copy_for_retry(self) -> "WorkflowRecord":
        """Return the open record with which an ended workflow continues from its journal."""
        record = self._copy_journal()
        # What the replay needs to see the same values again.
        record.version = self.version
        record.failed_dependencies = self.failed_dependencies
        record.seen = self.seen
        record.signals_read = self.signals_read
        record.published_moments = self.published_moments
        return record

    def copy_for_restart(self) -> "WorkflowRecord":
        """Return the record of the next run of a workflow that restarts, once its new journal has been begun."""
        record = self._copy_journal()
        record.restarts += 1
        record.has_started = self.has_started
        record.earlier_children = self.all_children
        record.cancellation = self.cancellation
        record.cancellation_error = self.cancellation_error
        # The published values stay visible, and count as set before the start of the new journal.
        if self.published_moments:
            record.published_moments = dict.fromkeys(self.published_moments, BEFORE_START)
        return record

    def _copy_journal(self) -> "WorkflowRecord":
        """Return a record with only the fields that describe the workflow, its stored entries and its signals."""
        return WorkflowRecord(
            task=self.task,
            depth=self.depth,
            restarts=self.restarts,
            progress=self.progress,
            length=self.length,
            size_bytes=self.size_bytes,
            chunks=self.chunks,
            observations=self.observations,
            observation_bytes=self.observation_bytes,
            signals=self.signals,
            signal_bytes=self.signal_bytes,
            signals_passed_on=self.signals_passed_on,
            undeclared_signals=self.undeclared_signals,
            inherited_until=self.inherited_until,
            inherited_fate=self.inherited_fate,
            backlog=self.backlog,
            backlog_signals=self.backlog_signals,
            backlog_bytes=self.backlog_bytes,
        )


class NextRun(NamedTuple):
    """A workflow that has received unread signals, and whose task must still be created."""

    request: NewTask
    types_digest: bytes
    dropped_by: str
    """If set, the run that has ended without reading them. The new one then fails at once, for a retry."""


class JournalChunk(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """The `count` entries from position `start`, as concatenated msgpack values."""

    task: TaskId
    number: Count
    start: Count
    count: Count
    data: bytes

    def decode(self) -> list[JournalEntry]:
        array_header = b"\xdc" + self.count.to_bytes(2)  # It turns the concatenated values into one msgpack array.
        return _decode_entries(array_header + self.data)


class AbandonedChildren(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """The children of a failed or cancelled workflow, until they and their descendants have stopped.

    A workflow that holds a throttle also leaves the children that it has cancelled here when it returns.
    """

    parent: TaskId
    children: list[TaskId] = []
    to_cancel: list[TaskId] = []
    """Those that housekeeping has yet to cancel."""
    call: tuple[TaskId, Ended] | None = None
    """The workflow that waits for `parent`, and the outcome that it receives once no children are left."""
    schedule: str = ""
    """The full name of the schedule of `parent`, whose next run waits for the children."""
    throttle: tuple[str, str] | None = None
    """The namespace and key of the throttle that `parent` holds until the children have stopped."""
