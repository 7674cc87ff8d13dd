"""Choose the checkpoint that an attempt resumes from.

Invariant: a checkpoint is used only if its checksum matches and the user's validator, if any, accepts it. Otherwise it
is rejected and the previous one is tried. A validator that raises fails the attempt without rejecting the checkpoint.
"""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from quorate.conversion.untyped import decode_untyped
from quorate.node.handlers.values import ValueLostError
from quorate.scheduling.model.effects import SavedCheckpoint, checksum_of

CheckpointValidator = Callable[[Any], bool]


class ValidCheckpoint(msgspec.Struct, frozen=True):
    """A checkpoint's number and decoded state."""

    number: int
    state: Any


def latest_valid_checkpoint(
    checkpoints: Sequence[SavedCheckpoint],
    load: Callable[[bytes], Any],
    check: CheckpointValidator | None,
    reject: Callable[[int, str], None],
) -> ValidCheckpoint | None:
    """Return the newest valid checkpoint, calling `reject(number, reason)` for each newer one that is invalid."""
    for checkpoint in checkpoints:
        if checksum_of(checkpoint.state) != checkpoint.checksum:
            reject(checkpoint.number, "checksum")
            continue
        try:
            state = decode_untyped(load(checkpoint.state))
        except ValueLostError as error:
            if not error.is_final:
                raise
            reject(checkpoint.number, "checksum")
            continue
        if check is None or check(state):
            return ValidCheckpoint(checkpoint.number, state)
        reject(checkpoint.number, f"rejected by {getattr(check, '__qualname__', 'the validator')}")
    return None
