"""Where an attempt begins: the newest checkpoint that is sound.

Law: a checkpoint counts only if its checksum is right and the user's check, if there is one, says yes; otherwise the
one before it is looked at, and the timeline tells why. A check that raises fails the attempt and rejects nothing.
"""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from quorate.scheduling.model.effects import SavedCheckpoint, checksum_of

CheckpointValidator = Callable[[Any], bool]


class ValidCheckpoint(msgspec.Struct, frozen=True):
    """number: of the checkpoint. state: decoded."""

    number: int
    state: Any


def latest_valid_checkpoint(
    saved: Sequence[SavedCheckpoint], check: CheckpointValidator | None, reject: Callable[[int, str], None]
) -> ValidCheckpoint | None:
    """`saved`: the best first. `reject` is told the number of each that was passed over, and why."""
    for one in saved:
        if checksum_of(one.state) != one.checksum:
            reject(one.number, "checksum")
            continue
        state = msgspec.json.decode(one.state)
        if check is None or check(state):
            return ValidCheckpoint(one.number, state)
        reject(one.number, f"refused by {getattr(check, '__qualname__', 'its check')}")
    return None
