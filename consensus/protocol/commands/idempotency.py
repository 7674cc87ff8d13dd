"""A command that may be repeated by whoever asks, under a key of his own."""

from typing import Annotated

import msgspec


class IdempotentCommand(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="once"):
    """Carries out `command` (encoded) unless that was done under this key. Told: what was told the first time.

    Refused as `key_reused` if the key belongs to another command. A refusal is not remembered: it changed nothing.
    """

    key: Annotated[str, msgspec.Meta(min_length=1, max_length=512)]
    command: bytes
