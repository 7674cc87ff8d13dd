"""Commands for the key-value store and for task checkpoints."""

import msgspec

from quorate.scheduling.model.effects import Checkpoint, DeleteValue, IncrementValue, PutValue
from quorate.scheduling.model.task import Count, TaskId
from quorate.scheduling.model.types import FencingToken


class ChangeValue(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="value"):
    """Put, delete or increment one key. Result: the new version ("" after a delete) and, for a counter, its value."""

    change: PutValue | DeleteValue | IncrementValue
    principal: str = ""


class SaveCheckpoint(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="save"):
    """Save a checkpoint for a running attempt, given its fencing token. Result: the checkpoint number."""

    task: TaskId
    fence: FencingToken
    checkpoint: Checkpoint


class RejectCheckpoint(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="reject"):
    """Mark a checkpoint as unusable. `reason` is "checksum" for corrupt data, or else a validation error message."""

    task: TaskId
    fence: FencingToken
    number: Count
    reason: str


class RestoreCheckpoint(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="restore"):
    """Make the next attempt resume from checkpoint `number` instead of the latest one."""

    task: TaskId
    number: Count
