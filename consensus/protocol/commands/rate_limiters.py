"""What is asked of rate limiters."""

from typing import Annotated

import msgspec

from quorate.consensus.protocol.commands.coordination import Name, Text
from quorate.scheduling.model.task import Ms

MAX_RATE = 1_000_000


class ReservePermits(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="turn"):
    """`count` deeds under a rate of `rate` in `per_ms`, of which `burst` may come at once, as who asks says.

    Done value: the elapsed ms from which they may be done: now, or `wait_ms` from now at most. Refused as `too_fast` if
    that would be later; then nothing is taken, and the detail says in how many ms it would not be refused.
    """

    namespace: Text
    name: Name
    count: Annotated[int, msgspec.Meta(ge=1, le=MAX_RATE)]
    rate: Annotated[int, msgspec.Meta(ge=1, le=MAX_RATE)]
    per_ms: Annotated[int, msgspec.Meta(ge=1, le=24 * 3600 * 1000)]
    burst: Annotated[int, msgspec.Meta(ge=1, le=MAX_RATE)]
    wait_ms: Ms = 0
