"""What is asked of circuit breakers."""

from typing import Annotated, Literal

import msgspec


class ResetBreaker(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="breaker_reset"):
    """Close it now, with a clean slate. One that is closed stays so."""

    kind: Literal["handler", "peer"]
    name: Annotated[str, msgspec.Meta(max_length=128)]
