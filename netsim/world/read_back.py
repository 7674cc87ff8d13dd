"""Decode every record at the moment when it is encoded.

msgspec checks the bounds of a field only while it decodes. A value that does not fit its type is therefore written
without an error, and stops the peer that reads it, possibly days later. Simulations and tests make the writer fail.

Invariants:
- Every stored record, and every peer message after the handshake, is encoded by `levels.pack` or `levels.canonical`,
  and every command by `levels.encode`. This includes the records that others contain as bytes.
- A real peer calls these encoders directly, so the check costs it nothing. It changes no encoding.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

import msgspec

from quorate.consensus.protocol import levels

PEER_PACKAGES = ("quorate.consensus.", "quorate.node.")
Encoder = Callable[..., bytes]


class UnreadableRecordError(AssertionError):
    """A record was encoded that its own type cannot decode."""


@cache
def _find_decoder(kind: type) -> Callable[[bytes], object]:
    return msgspec.msgpack.Decoder(kind).decode


def _add_check(encode: Encoder) -> Encoder:
    def encode_and_check(value: object, *arguments: Any) -> bytes:
        data = encode(value, *arguments)
        if isinstance(value, msgspec.Struct):  # A plain tuple or list has no type with which it could be decoded.
            try:
                _find_decoder(type(value))(data)
            except msgspec.ValidationError as error:
                text = f"a record of type {type(value).__name__} was written, but cannot be decoded: {error}"
                raise UnreadableRecordError(text) from None
        return data

    return encode_and_check


def _rebind(replacements: dict[int, Encoder]) -> None:
    """Replace functions, which are given by their `id`, in every module that has imported them."""
    for name, module in list(sys.modules.items()):
        if name.startswith(PEER_PACKAGES):
            names = vars(module)
            for alias in ("pack", "canonical", "encode"):
                if replacement := replacements.get(id(names.get(alias))):
                    names[alias] = replacement


@contextmanager
def reading_back(*, commands: bool = False) -> Iterator[None]:
    """Make the peers in this process raise `UnreadableRecordError` when they encode a record that cannot be decoded.

    Args:
        commands: Whether that includes commands. A peer always decodes a command before it proposes it, but only
            rejects an invalid one, because a client may be the cause.
    """
    encoders: list[Encoder] = [levels.pack, levels.canonical]
    if commands:
        encoders.append(levels.encode)
    # An enclosing block may have replaced some of them already.
    pairs = [(encode, _add_check(encode)) for encode in encoders if getattr(encode, "__module__", "") != __name__]
    _rebind({id(plain): checked for plain, checked in pairs})
    try:
        yield
    finally:
        _rebind({id(checked): plain for plain, checked in pairs})
