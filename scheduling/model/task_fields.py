"""The size and visibility of each field of a task record.

Invariants:
- Every field of `Task` and `TaskRuntime` is listed here, and a test checks that the limits count it as declared.
  A group of fields, such as `TimeLimits`, is declared as a whole, with the size of its largest field.
- A field is hidden from a caller without the `read` permission, unless it is declared otherwise.
"""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Any, Final

import msgspec

from quorate.scheduling.model.runtime import TaskRuntime
from quorate.scheduling.model.task import Task


class Size(Enum):
    """How large a field can be, and which limit counts it."""

    FIXED = auto()
    """The field holds a fixed number of numbers and flags."""
    SMALL = auto()
    """The field holds a few names, IDs or short texts of limited length, so the limit on tasks bounds the total."""
    PAYLOAD = auto()
    """The field can be large, and `payload_bytes` counts it. Until the task ends, it is empty or has its own limit."""
    LIVE = auto()
    """Like `PAYLOAD`, but the field also counts towards `limits.live_bytes` until the task ends."""


class Visibility(Enum):
    """Who may see a field, apart from the callers with the `read` permission."""

    CALLER = auto()
    """Any caller that may act on the task. This suits only its identity and progress."""
    SUBMITTER = auto()
    """The principal that submitted the task, because it has supplied the value."""
    READER = auto()
    """Nobody else."""


FieldDeclarations = Mapping[str, tuple[Size, Visibility]]

TASK_FIELDS: Final[FieldDeclarations] = {
    "id": (Size.SMALL, Visibility.CALLER),
    "seq": (Size.FIXED, Visibility.CALLER),
    "handler": (Size.SMALL, Visibility.CALLER),
    "args": (Size.LIVE, Visibility.SUBMITTER),
    "namespace": (Size.SMALL, Visibility.CALLER),
    "queue": (Size.SMALL, Visibility.CALLER),
    "priority": (Size.FIXED, Visibility.CALLER),
    "key": (Size.SMALL, Visibility.SUBMITTER),
    "digest": (Size.SMALL, Visibility.READER),
    "not_before_ms": (Size.FIXED, Visibility.CALLER),
    "deadline_ms": (Size.FIXED, Visibility.CALLER),
    "timeout_ms": (Size.FIXED, Visibility.CALLER),
    "after": (Size.PAYLOAD, Visibility.CALLER),
    "run_after_failure": (Size.FIXED, Visibility.CALLER),
    "retry": (Size.PAYLOAD, Visibility.CALLER),
    "labels": (Size.LIVE, Visibility.SUBMITTER),
    "principal": (Size.SMALL, Visibility.CALLER),
    "trace": (Size.SMALL, Visibility.SUBMITTER),
    "submitted_stamp": (Size.FIXED, Visibility.CALLER),
    "state": (Size.FIXED, Visibility.CALLER),
    "reason": (Size.SMALL, Visibility.READER),
    "attempt": (Size.FIXED, Visibility.CALLER),
    "fence": (Size.FIXED, Visibility.CALLER),
    "peer": (Size.SMALL, Visibility.CALLER),
    "incarnation": (Size.FIXED, Visibility.READER),
    "failures": (Size.FIXED, Visibility.READER),
    "peer_failures": (Size.FIXED, Visibility.READER),
    "pending_dependencies": (Size.FIXED, Visibility.READER),
    "due_ms": (Size.FIXED, Visibility.READER),
    "due_by_age": (Size.FIXED, Visibility.READER),
    "ready_stamp": (Size.FIXED, Visibility.READER),
    "started_stamp": (Size.FIXED, Visibility.CALLER),
    "ended_stamp": (Size.FIXED, Visibility.CALLER),
    "result": (Size.PAYLOAD, Visibility.READER),
    "error": (Size.PAYLOAD, Visibility.READER),
    "end_seq": (Size.FIXED, Visibility.READER),
    "timeline": (Size.PAYLOAD, Visibility.READER),
    "event_count": (Size.FIXED, Visibility.READER),
    "options": (Size.LIVE, Visibility.SUBMITTER),
    "runtime": (Size.PAYLOAD, Visibility.CALLER),
    "delegated": (Size.FIXED, Visibility.READER),
    "ready_elapsed": (Size.FIXED, Visibility.READER),
    "ended_age": (Size.FIXED, Visibility.READER),
    "lineage": (Size.SMALL, Visibility.READER),
    "has_recorded_arguments": (Size.FIXED, Visibility.CALLER),
    "types_digest": (Size.SMALL, Visibility.READER),
    "is_failure": (Size.FIXED, Visibility.READER),
    "history_bytes": (Size.FIXED, Visibility.READER),
    "archive": (Size.SMALL, Visibility.READER),
}
RUNTIME_FIELDS: Final[FieldDeclarations] = {
    "delay": (Size.FIXED, Visibility.READER),
    "limits": (Size.FIXED, Visibility.READER),
    "inherited": (Size.FIXED, Visibility.READER),
    "position": (Size.FIXED, Visibility.READER),
    "variants": (Size.SMALL, Visibility.READER),
    "failure_handler": (Size.PAYLOAD, Visibility.READER),
    "summary": (Size.SMALL, Visibility.READER),
    "retry_outlook": (Size.PAYLOAD, Visibility.READER),
    "throttle": (Size.SMALL, Visibility.READER),
    "held_throttle": (Size.SMALL, Visibility.READER),
    "snoozes": (Size.FIXED, Visibility.READER),
    "plans": (Size.SMALL, Visibility.READER),
    "island_stamp": (Size.FIXED, Visibility.READER),
    "group_size": (Size.FIXED, Visibility.READER),
    "has_journal": (Size.FIXED, Visibility.READER),
    "stalled_age": (Size.FIXED, Visibility.READER),
    "is_cancelling": (Size.FIXED, Visibility.READER),
    "failed_while_awaited": (Size.FIXED, Visibility.READER),
    "inherits_priority": (Size.FIXED, Visibility.READER),
    "workflow_role": (Size.FIXED, Visibility.READER),
    "published": (Size.LIVE, Visibility.READER),
    "is_ignored": (Size.FIXED, Visibility.READER),
    "own_options": (Size.SMALL, Visibility.READER),
    "key_turn": (Size.FIXED, Visibility.READER),
    "successor_seq": (Size.FIXED, Visibility.READER),
    "skipped_for": (Size.SMALL, Visibility.READER),
    "was_retried": (Size.FIXED, Visibility.READER),
    "is_needed_for_retry": (Size.FIXED, Visibility.READER),
}
_PLACEHOLDERS: Final[dict[str, Any]] = {"args": b"null", "key": "", "digest": b"", "labels": None, "trace": ""}
"""The values of the hidden fields that have no default."""


def redact(task: Task, *, is_submitter: bool) -> Task:
    """Return a copy of a task with only the fields that a caller without the `read` permission may see."""
    visible = {Visibility.CALLER, Visibility.SUBMITTER} if is_submitter else {Visibility.CALLER}
    redacted = Task(**_PLACEHOLDERS | _select(task, TASK_FIELDS, visible))
    if redacted.runtime is not None:
        redacted.runtime = TaskRuntime(**_select(redacted.runtime, RUNTIME_FIELDS, visible))
    return redacted


def _select(record: msgspec.Struct, fields: FieldDeclarations, visible: set[Visibility]) -> dict[str, Any]:
    return {name: getattr(record, name) for name, (_, visibility) in fields.items() if visibility in visible}
