"""Commands for circuit breakers."""

from typing import Annotated, Literal

import msgspec


class ResetBreaker(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="breaker_reset"):
    """Close a circuit breaker and clear its failure counts."""

    kind: Literal["handler", "peer"]
    name: Annotated[str, msgspec.Meta(max_length=128)]
