"""What is asked of kept values and of checkpoints outside the end of an attempt."""

import msgspec

from quorate.scheduling.model.effects import Checkpoint, DeleteValue, IncrementValue, PutValue
from quorate.scheduling.model.task import Count, TaskId


class ChangeValue(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="value"):
    """One change of one kept value, asked for by `principal`. Done value: the new version in decimal, or "" when it is
    gone; of a counter also the new number."""

    change: PutValue | DeleteValue | IncrementValue
    principal: str = ""


class SaveCheckpoint(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="save"):
    """Of a running attempt, under its fence. Done value: the number it was given."""

    task: TaskId
    fence: Count
    checkpoint: Checkpoint


class RejectCheckpoint(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="reject"):
    """A running attempt could not begin from it. `why`: `checksum`, or the words of a check."""

    task: TaskId
    fence: Count
    number: Count
    reason: str


class RestoreCheckpoint(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="restore"):
    """The next attempt begins from checkpoint `number`, whatever was saved since."""

    task: TaskId
    number: Count
