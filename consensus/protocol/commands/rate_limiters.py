"""Commands for rate limiters."""

from typing import Annotated

import msgspec

from quorate.consensus.protocol.commands.coordination import Name, Text
from quorate.scheduling.model.limits import MAX_RATE
from quorate.scheduling.model.task import Ms


class ReservePermits(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="reserve_permits"):
    """Reserve `count` permits from a limiter that allows `rate` permits per `per_ms`, with bursts of up to `burst`.

    Result: the cluster monotonic time at which the permits become valid. If that is more than `wait_ms` away, nothing
    is reserved and the rejection reports when to retry.
    """

    namespace: Text
    name: Name
    count: Annotated[int, msgspec.Meta(ge=1, le=MAX_RATE)]
    rate: Annotated[int, msgspec.Meta(ge=1, le=MAX_RATE)]
    per_ms: Annotated[int, msgspec.Meta(ge=1, le=24 * 3600 * 1000)]
    burst: Annotated[int, msgspec.Meta(ge=1, le=MAX_RATE)]
    wait_ms: Ms = 0
