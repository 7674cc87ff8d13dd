"""Messages that the state machine stores as a code with arguments, and their English wording.

Invariants:
- The state machine never stores or reads a wording, so any release can change one without changing the state hash.
- A `str` is text from a user, a handler or a peer, and is shown as it is. Only a `Message` is looked up. No text can be
  mistaken for a code, because the two have different types.
- Codes and argument names are replicated and must stay stable.
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from quorate.scheduling.messages import details, rejections

ARGUMENT_CHARS: Final = 500
"""The length to which `coded` truncates an argument."""
MESSAGE_TAG: Final = "coded"


class Phrase(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """A code from `details.MESSAGES` or `rejections.MESSAGES`, with the arguments of its wording."""

    code: str
    arguments: tuple[tuple[str, str], ...] = ()

    def __str__(self) -> str:
        arguments = dict(self.arguments)
        if self.code in rejections.MESSAGES:
            return f"{self.code.partition('.')[0]}: {format_rejection(self.code, arguments)}"
        return _format(details.MESSAGES, self.code, arguments)


class Message(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True, tag=MESSAGE_TAG):
    """A phrase followed by its causes. `str` returns it in English, which the state machine must not do.

    The causes are not nested, so that decoding a message does not depend on the interpreter's recursion limit.
    """

    phrases: tuple[Phrase, ...]

    def __str__(self) -> str:
        return ": ".join(map(str, self.phrases))

    def because(self, cause: "Detail") -> "Message":
        """Return this message followed by its cause, unless that is empty."""
        if isinstance(cause, str):
            return self.because(coded("text", text=cause)) if cause else self
        return Message(self.phrases + cause.phrases)


Detail = str | Message
"""Either text that the state machine has received, or a message of its own. `str` shows both."""


def coded(code: str, /, **arguments: str | int) -> Message:
    """Build a message from a code in `details.MESSAGES` and the arguments of its wording."""
    pairs = [(name, str(arguments[name])[:ARGUMENT_CHARS]) for name in sorted(arguments)]
    return Message((Phrase(code, tuple(pairs)),))


def truncate(detail: Detail, max_chars: int) -> Detail:
    """Shorten a text, and mark it with `...`. A message is already bounded by the length of its arguments."""
    if isinstance(detail, str) and len(detail) > max_chars:
        return f"{detail[: max_chars - 3]}..."
    return detail


def format_rejection(code: str, arguments: Mapping[str, str]) -> str:
    """Return the wording of a rejection, without its reason."""
    return _format(rejections.MESSAGES, code, arguments)


def _format(messages: Mapping[str, str], code: str, arguments: Mapping[str, str]) -> str:
    """Return the wording of a code, or the code itself if this version has no matching wording."""
    try:
        return messages[code].format_map(arguments)
    except KeyError:
        return code
