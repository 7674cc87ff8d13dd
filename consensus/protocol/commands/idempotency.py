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
