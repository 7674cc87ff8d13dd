"""Turn the calls of a workflow into the tasks that it submits."""

import contextvars
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from quorate.node.handlers.effects import EffectBuffer
from quorate.node.workers.errors import to_task_error
from quorate.scheduling.model.journal import Ended, Record
from quorate.scheduling.model.task import NewTask
from quorate.scheduling.workflows.replay import Call

BATCH_BYTES = 1024 * 1024
"""A write is full when its tasks, or its other records, exceed this size."""


class ChildPayload(NamedTuple):
    request: Mapping[str, Any]
    variables: contextvars.Context
    """The context variables of the call, for the submit middleware."""


class StagedChildren(NamedTuple):
    """The records and tasks with which to submit the first `length` of the queued children."""

    length: int
    records: Sequence[Record]
    tasks: Sequence[NewTask]


def stage_children(calls: Sequence[Call], buffer: EffectBuffer) -> StagedChildren:
    """Build the tasks of as many calls as fit into one write. This runs the application's middleware, and may block."""
    records: list[Record] = []
    length = 0
    for call in calls:
        if buffer.size_bytes > BATCH_BYTES:
            break
        length += 1
        records += [call.record, *_stage(call, buffer)]
    return StagedChildren(length, records, buffer.take_tasks())


def _stage(call: Call, buffer: EffectBuffer) -> list[Ended]:
    """Add a child to the buffer, or return its outcome if it will not be submitted."""
    if call.is_cancelled:
        return [Ended(call.id)]
    try:
        call.payload.variables.copy().run(buffer.add_request, call.payload.request, call.id)
    # The checks depend on the cluster's state and on middleware, so a replay must find their result in the journal.
    except Exception as error:  # noqa: BLE001
        return [Ended(call.id, error=to_task_error(error))]
    return []
