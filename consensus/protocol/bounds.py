"""The ranges of the values that peers exchange.

The annotated types are fixed bounds, which msgspec checks while it decodes. A fixed bound is not enough for a value
that a peer adopts and then increases, such as a term: one message could move it to the bound, and the next increase
would be invalid forever. Such values are also limited by a ceiling that rises with the wall clock.

Invariants:

- A ceiling is far above any real value, even if the wall clock is wrong by decades. It does not depend on the
  receiver's state, so a peer can catch up after any time offline, and repeated messages cannot raise it.
- A ceiling stays below the fixed bound of its type and rises over time, so there is always room to increase.
"""

from typing import Annotated

from msgspec import Meta

from quorate.consensus.protocol.ports import MAX_FRAME_BYTES
from quorate.scheduling.model.types import MAX_TOKEN

Term = Annotated[int, Meta(ge=0, le=1 << 48)]
Index = Annotated[int, Meta(ge=0, le=1 << 48)]
"""A log index. It has the range of a `Count`, in which the task model stores versions that derive from it."""
Level = Annotated[int, Meta(ge=0, le=1_000_000)]
RequestId = Annotated[int, Meta(ge=0)]
"""A number that the recipient only compares or repeats."""
WalPosition = Annotated[int, Meta(ge=0)]
"""A segment number of the write-ahead log and an offset in it, packed into one ordered integer."""
MonotonicTime = Annotated[float, Meta(ge=0, le=1 << 36)]
"""A reading of a monotonic clock in seconds. NaN and infinity are out of range."""

PeerName = Annotated[str, Meta(pattern=r"^[a-z0-9][a-z0-9-]{0,30}(\.[a-z0-9]{8})?\Z")]
TemporaryPeerName = Annotated[str, Meta(pattern=r"^[a-z0-9][a-z0-9-]{0,30}\.[a-z0-9]{8}\Z")]
"""The name of a host and a random suffix. No other peer ID has a dot."""
Identifier = Annotated[str, Meta(max_length=64, pattern=r"^[ -~]*\Z")]
"""A short ASCII string, such as a disk ID, a bootstrap ID or a reason code. It may be empty."""
Address = Annotated[str, Meta(max_length=300)]
MAX_NAME_CHARS = 512
Name = Annotated[str, Meta(max_length=MAX_NAME_CHARS)]
"""The name of a cluster, namespace or handler, a task ID or an idempotency key."""
Explanation = Annotated[str, Meta(max_length=4_096)]
Build = Annotated[str, Meta(max_length=128)]
"""The version of Quorate and a digest of its code."""
StateHash = Annotated[bytes, Meta(max_length=64)]

MAX_MEMBERS = 64
MAX_ITEMS = 1 << 17
"""The maximum length of a list in a message. It exceeds the number of operations or attempts that a peer can hold."""
MAX_APPEND_ENTRIES = 16_384
MAX_ENTRY_BYTES = MAX_FRAME_BYTES - 4 * 1024 * 1024
"""The maximum size of a log entry, which leaves space in the frame for the smaller entries that are sent with it."""

TOKEN_CEILING = MAX_TOKEN - (1 << 47)
"""The highest plausible fencing token in a snapshot. No recovery raises the tokens this far."""
TERM_EPOCH_S = 1_577_836_800
"""The start of 2020 in Unix seconds."""
INCARNATION_PERIOD_MS = 3_000_000_000_000
"""The period (95 years) of the time in a first incarnation, which keeps it below `counter_ceiling` on every clock."""


def term_ceiling(wall_ms: int) -> int:
    """Return the highest plausible Raft term: 2**24 plus one election per second since 2020."""
    return (1 << 24) + max(0, wall_ms // 1000 - TERM_EPOCH_S)


def time_ceiling_ms(wall_ms: int) -> int:
    """Return the latest plausible time, about three centuries ahead.

    It rises twice as fast as the clock, so a cluster whose time was moved to the ceiling falls back below it.
    """
    return (1 << 43) + 2 * max(0, wall_ms)


def counter_ceiling(wall_ms: int) -> int:
    """Return the highest plausible log index, incarnation or replicated counter.

    Incarnations are the largest of these, because they start at up to 64 times `INCARNATION_PERIOD_MS`.
    """
    return (3 << 46) + 16 * max(0, wall_ms)
