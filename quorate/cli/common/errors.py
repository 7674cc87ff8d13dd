"""Exit codes, and the translation of exceptions into error messages with hints."""

from enum import IntEnum
from typing import NamedTuple

import click

from quorate.errors import (
    ConflictError,
    ConnectError,
    NoQuorumError,
    NotFoundError,
    OutcomeUnknownError,
    QuorateError,
    RequestRejectedError,
    TaskCancelledError,
    TaskFailedError,
)


class ExitCode(IntEnum):
    SUCCESS = 0
    REJECTED = 1
    CANNOT_CONNECT = 2
    NOT_FOUND = 3
    CONFLICT = 4
    NO_QUORUM = 5
    UNKNOWN = 6
    FAILED = 7
    INTERRUPTED = 130
    """The shell convention for a program stopped by Ctrl-C."""


class CommandError(click.ClickException):
    """A command failure with a message, a hint for the user and an exit code."""

    def __init__(self, message: str, hint: str, code: ExitCode) -> None:
        super().__init__(message)
        self.hint = hint
        self.code = code


class ErrorReport(NamedTuple):
    message: str
    hint: str
    code: ExitCode


def describe_error(error: BaseException) -> ErrorReport | None:
    """Return the message, hint and exit code for an error, or None if the error is unexpected."""
    match error:
        case CommandError():
            return ErrorReport(error.message, error.hint, error.code)
        case click.UsageError():
            path = error.ctx.command_path if error.ctx else "quorate"
            return ErrorReport(error.format_message(), f"`{path} --help` shows how it is used.", ExitCode.REJECTED)
        case click.ClickException():
            return ErrorReport(error.format_message(), "", ExitCode.REJECTED)
        case QuorateError():
            return _describe_cluster_error(error)
        case click.Abort() | KeyboardInterrupt():
            return ErrorReport("Interrupted.", "", ExitCode.INTERRUPTED)
    return _describe_local_error(error)


def _describe_cluster_error(error: QuorateError) -> ErrorReport:
    message = str(error)
    match error:
        case TaskFailedError():
            return ErrorReport(message, f"`quorate get {error.task}` shows all of it.", ExitCode.FAILED)
        case TaskCancelledError():
            return ErrorReport(message, f"`quorate events {error.task}` shows its timeline.", ExitCode.FAILED)
        case ConnectError():
            hint = (
                "Start the peers with `quorate up FILE`, or name them with --endpoints or QUORATE_ENDPOINTS;"
                " where they want TLS, --cluster FILE finds addresses and certificates."
            )
            return ErrorReport(message, hint, ExitCode.CANNOT_CONNECT)
        case OutcomeUnknownError():
            return ErrorReport(
                message, "Repeat the command with the same --key: it is done at most once.", ExitCode.UNKNOWN
            )
        case NotFoundError():
            hint = (
                "Look at the name or id, and at --namespace; a task that has ended is kept for 7 days unless the"
                " cluster file says otherwise."
            )
            return ErrorReport(message, hint, ExitCode.NOT_FOUND)
        case ConflictError():
            hint = _CONFLICT_HINTS.get(
                error.kind, "Look how it stands now, with `get` or `show` in place of this command."
            )
            return ErrorReport(message, hint, ExitCode.CONFLICT)
        case NoQuorumError():
            hint = (
                "A majority of the peers must be up; `quorate members list` shows how one of them sees it."
                " Until then `quorate outbox put` leaves a task with one peer, and reads take `--consistency stale`."
            )
            return ErrorReport(message, hint, ExitCode.NO_QUORUM)
        case RequestRejectedError():
            return ErrorReport(
                message, _STATUS_HINTS.get(error.status, "Nothing was done; correct it and repeat."), ExitCode.REJECTED
            )
    return ErrorReport(message, "", ExitCode.REJECTED)


_STATUS_HINTS = {
    401: "Show who you are: --token or QUORATE_TOKEN, or a client certificate with --cert and --tls-key.",
    403: "Ask somebody who may, or with another token.",
    413: "Nothing was done; send less at once.",
    422: "Nothing was done; use another --key, or the same contents as before.",
    429: "Nothing was done; repeat it in a moment.",
    501: "Nothing was done; `quorate --help` shows what there is.",
}


_CONFLICT_HINTS = {
    "held": "Repeat it later, or wait for it with --wait.",
    "timed_out": "Repeat it, all of you, with a longer --within.",
    "broken": "Repeat it, all of you: that begins a new round.",
    "version_mismatch": "`quorate values get KEY` shows the version it has now.",
}
"""Hints for HTTP 409 responses, by problem kind."""


def _describe_local_error(error: BaseException) -> ErrorReport | None:
    if isinstance(error, OSError):
        prefix = f"{error.filename}: " if error.filename else ""
        return ErrorReport(
            f"{prefix}{error.strerror or error}", "Mend that and repeat; nothing else was done.", ExitCode.REJECTED
        )
    if type(error).__name__ in ("ConfigError", "CertsError", "TokensError") or isinstance(error, ValueError):
        return ErrorReport(str(error), "Nothing was done.", ExitCode.REJECTED)
    return None
