"""The part of the driver that submits children, and the conversion of their calls into tasks."""

import contextvars
import itertools
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from quorate.consensus.protocol.commands import Refused
from quorate.node.handlers.effects import EffectBuffer
from quorate.node.invocation.errors import to_task_error
from quorate.node.workflows.actions import Action, ChildrenStaged, StageChildren
from quorate.node.workflows.journal import (
    BATCH_BYTES,
    BATCH_RECORDS,
    CAPACITY_DELAY_MS,
    DELAYING_REJECTIONS,
    JournalClient,
    to_staging_error,
)
from quorate.node.workflows.variables import isolate_variables
from quorate.scheduling.model.effects import EXCEEDED_LIMITS
from quorate.scheduling.model.journal import MAX_UNFINISHED_CHILDREN, Ended, Record
from quorate.scheduling.model.task import TaskError
from quorate.scheduling.workflows.calls import Call
from quorate.scheduling.workflows.replay import Replay

CAPACITY_DELAY_MAX_MS = 30_000


class ChildPayload(NamedTuple):
    request: Mapping[str, Any]
    variables: contextvars.Context
    """The context variables of the call, for the submit middleware."""


class ChildSubmitter:
    """Submits the queued children in batches, in the order of their requests."""

    def __init__(self, replay: Replay, journal: JournalClient) -> None:
        self.delayed_until_ms: int | None = None
        """The Unix time until which the queued children wait for capacity."""
        self.delay_reason = ""
        """The cluster's explanation of that delay, which is shown to operators."""
        self._replay = replay
        self._journal = journal
        self._batch_size = BATCH_RECORDS
        """The most children in the next write. A rejected batch halves it, and a committed one doubles it again."""

    @property
    def is_waiting(self) -> bool:
        """Whether the queued children must wait, because the cluster lacks capacity or too many are unfinished."""
        return (
            self.delayed_until_ms is not None
            or len(self._replay.recorded.unfinished_children) >= MAX_UNFINISHED_CHILDREN
        )

    def submit(self, room: int) -> Action | None:
        """Return the action that converts the next batch of queued children into tasks, or None if all must wait.

        Children wait while a limit is reached, and for a delay after the cluster has rejected one for lack of capacity.
        `room` is the number of further calls that the journal accepts. If the write buffer is too large to go into the
        same write as the children, return a write of its oldest records instead.
        """
        if not self._replay.calls.queued_children or (self.delayed_until_ms or 0) > self._journal.now_ms:
            return None
        self.delayed_until_ms = None
        unfinished_count = len(self._replay.recorded.unfinished_children)
        max_calls = max(0, min(room, self._batch_size))
        calls = []
        for call in itertools.islice(self._replay.calls.queued_children, max_calls):
            if not call.is_cancelled:  # A cancelled child is recorded as ended, and never submitted.
                unfinished_count += 1
            if unfinished_count > MAX_UNFINISHED_CHILDREN:
                break
            calls.append(call)
        if not calls:
            return None
        # The records of the children must not overtake the buffered ones.
        return StageChildren(calls) if self._journal.can_write_all else self._journal.write()

    def on_staged(self, staged: ChildrenStaged) -> None:
        self._journal.prepare(staged.records, staged.tasks, on_answer=partial(self._on_answer, staged))

    def _on_answer(self, staged: ChildrenStaged, rejection: Refused | None) -> None:
        """Dequeue the children of a committed write, or decide how to go on after its rejection."""
        replay = self._replay
        if rejection is None:
            self._batch_size = min(2 * self._batch_size, BATCH_RECORDS)  # A rejection may have reduced it.
            replay.calls.on_children_written(staged.count)
        elif rejection.reason == "journal_full" or not staged.tasks:
            self._journal.suspend_or_hold(rejection)  # No child is to blame, so a smaller batch would not help.
        elif staged.count > 1:
            self._batch_size = staged.count // 2  # Find the child that was rejected, or submit as many as fit.
        elif rejection.reason in DELAYING_REJECTIONS:
            # The child stays queued, and is submitted again after a delay.
            self.delayed_until_ms = find_retry_time(replay, self._journal)
            self.delay_reason = rejection.detail
        else:  # The rejection becomes the outcome of this one child.
            call = replay.calls.queued_children[0]
            ended = _reject(call, to_staging_error(rejection), is_limit=rejection.reason in EXCEEDED_LIMITS)
            # Write the call and its failure to the journal, without creating a task.
            self.on_staged(ChildrenStaged(count=1, records=[call.record, ended], tasks=()))


def find_retry_time(replay: Replay, journal: JournalClient) -> int:
    """Return the Unix time at which to repeat a delayed call. The delay grows with the time since the last entry."""
    now_ms = journal.now_ms
    waited_ms = now_ms - replay.timers.now_ms
    return now_ms + min(max(waited_ms // 4, CAPACITY_DELAY_MS), CAPACITY_DELAY_MAX_MS)


def stage_children(calls: Sequence[Call], buffer: EffectBuffer) -> ChildrenStaged:
    """Build the tasks of as many calls as fit into one write. This runs the application's middleware, and may block."""
    records: list[Record] = []
    count = 0
    for call in calls:
        if buffer.size_bytes > BATCH_BYTES:
            break
        count += 1
        records += [call.record, *_stage(call, buffer)]
    return ChildrenStaged(count, records, buffer.take_tasks())


def _stage(call: Call, buffer: EffectBuffer) -> list[Ended]:
    """Add a child to the buffer and return [], or return a list with its outcome if it is cancelled or rejected."""
    if call.is_cancelled:
        return [Ended(call.id)]
    buffer.exceeded = None  # The buffer sets this to the error that it raises if this child exceeds a limit.
    try:
        isolate_variables(call.payload.variables).run(buffer.add_request, call.payload.request, call.id)
    # Whether `add_request` accepts the child depends on the cluster's state and on the submit middleware, which may
    # differ in a replay. Any error therefore becomes the child's outcome, which the journal records.
    except Exception as error:  # noqa: BLE001
        return [_reject(call, to_task_error(error), is_limit=error is buffer.exceeded)]
    return []


def _reject(call: Call, error: TaskError, *, is_limit: bool) -> Ended:
    return Ended(call.id, error=error, rejection="limit" if is_limit else "invalid")
