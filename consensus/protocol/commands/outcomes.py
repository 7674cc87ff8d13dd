"""The three outcomes of a proposal: applied, rejected or unknown."""

import msgspec


class Done(msgspec.Struct, frozen=True, array_like=True, tag="done"):
    """The command was applied. The meaning of `value` depends on the command."""

    value: list[str] = []


class Refused(msgspec.Struct, frozen=True, array_like=True, tag="refused"):
    """Surely not applied. `reason`: a stable word (`not_found`, `key_reused`, `stale_lookup`, `too_many_tasks`,
    `already_ended` ...)."""

    reason: str
    detail: str = ""
    field: str = ""


class Unknown(msgspec.Struct, frozen=True, array_like=True, tag="unknown"):
    """The command may or may not have been applied. Retrying with the same idempotency key is safe."""

    detail: str = ""


Applied = Done | Refused
Outcome = Done | Refused | Unknown
