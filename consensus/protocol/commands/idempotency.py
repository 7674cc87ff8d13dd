"""The wrapper that gives any command an idempotency key."""

from typing import Annotated

import msgspec


class IdempotentCommand(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="idempotent"):
    """Apply the encoded `command` at most once per key. A repeat returns the first result.

    Reusing the key for a different command is rejected with `key_reused`. Rejections are not recorded, because they
    change nothing.
    """

    key: Annotated[str, msgspec.Meta(min_length=1, max_length=512)]
    command: bytes


def scope_key(principal: str, key: str) -> str:
    """Prefix an idempotency key with its principal. The result is unambiguous, because a principal has no spaces."""
    return f"{principal} {key}"


def principal_of(key: str) -> str:
    """Return the principal of a key from `scope_key`, or "" for any other key."""
    principal, separator, _ = key.partition(" ")
    return principal if separator else ""
