"""The three outcomes of a proposal: applied, rejected or unknown."""

from collections.abc import Callable
from typing import ParamSpec

import msgspec

from quorate.scheduling.messages import Detail, Message, Phrase, format_rejection

P = ParamSpec("P")


class Done(msgspec.Struct, frozen=True, array_like=True, tag="done", forbid_unknown_fields=True):
    """The command was applied. The meaning of `value` depends on the command."""

    value: list[str] = []
    detail: Detail = ""
    """Why a barrier or vote has ended."""


class Refused(msgspec.Struct, frozen=True, array_like=True, tag="refused", forbid_unknown_fields=True):
    """The command was definitely not applied.

    A rejection by the state machine is replicated, so it holds only a message code and arguments (see `reject`). A
    rejection by the proposing peer, for example because of overload, is never stored and holds its message in `text`.
    """

    reason: str
    """A stable identifier, such as `not_found` or `key_reused`."""
    text: str = ""
    """The error message, if a peer and not the state machine rejected the command. `detail` covers both cases."""
    field: str = ""
    """The request field that caused the rejection, if any."""
    code: str = ""
    """The key of the message in `rejections.MESSAGES`, or "" if the rejection is not from the state machine."""
    arguments: dict[str, str] = {}
    causes: tuple[Phrase, ...] = ()

    @property
    def detail(self) -> str:
        """The English message. The state machine must not store it, because its wording can change."""
        if not self.code:
            return self.text
        return ": ".join([format_rejection(self.code, self.arguments), *map(str, self.causes)])

    @property
    def message(self) -> Message:
        """A rejection by the state machine, in the form in which a record stores it."""
        return Message((Phrase(self.code, tuple(self.arguments.items())), *self.causes))


def reject(code: str, *, field: str = "", cause: Message | None = None, **arguments: str | int) -> Refused:
    """Build a rejection from a code in `rejections.MESSAGES` and the arguments of its message."""
    reason = code.partition(".")[0]
    causes = () if cause is None else cause.phrases
    return Refused(reason, "", field, code, {name: str(arguments[name]) for name in sorted(arguments)}, causes)


class Rejection(Exception):
    """Raised by the state machine to reject a command before it has changed anything. See `reject`."""

    def __init__(self, code: str, *, field: str = "", cause: Message | None = None, **arguments: str | int) -> None:
        super().__init__(code)
        self.outcome = reject(code, field=field, cause=cause, **arguments)


def rejection_of(check: Callable[P, object], *args: P.args, **kwargs: P.kwargs) -> Refused | None:
    """Call a function, and return the rejection that it raises or None."""
    try:
        check(*args, **kwargs)
    except Rejection as rejection:
        return rejection.outcome
    return None


class Unknown(msgspec.Struct, frozen=True, array_like=True, tag="unknown"):
    """The command may or may not have been applied. Retrying with the same idempotency key is safe."""

    detail: str = ""


Applied = Done | Refused
Outcome = Done | Refused | Unknown
