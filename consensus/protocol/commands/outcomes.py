"""What is told of an operation: done, refused or unknown."""

import msgspec


class Done(msgspec.Struct, frozen=True, array_like=True, tag="done"):
    """Applied. `value` depends on the command."""

    value: list[str] = []


class Refused(msgspec.Struct, frozen=True, array_like=True, tag="refused"):
    """Surely not applied. `reason`: a stable word (`not_found`, `key_reused`, `stale_lookup`, `too_many_tasks`,
    `already_ended` ...)."""

    reason: str
    detail: str = ""
    field: str = ""


class Unknown(msgspec.Struct, frozen=True, array_like=True, tag="unknown"):
    """It may or may not be applied; asking again under the same key is safe."""

    detail: str = ""


Applied = Done | Refused
Outcome = Done | Refused | Unknown
