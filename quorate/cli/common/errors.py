"""Exit codes, and the translation of exceptions into error messages with hints."""

from enum import IntEnum

import click

from quorate.client.protocol.settings import CONFIGURATION_ADVICE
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
    UpdateRejectedError,
    UpdateUnansweredError,
    UpdateUnreadError,
    find_origin,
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

    def __init__(self, message: str, hint: str = "", code: ExitCode = ExitCode.REJECTED) -> None:
        super().__init__(message)
        self.hint = hint
        self.code = code


def describe_error(error: BaseException) -> CommandError | None:
    """Return the message, hint and exit code for an error, or None if the error is unexpected."""
    match error:
        case CommandError():
            return error
        case click.UsageError():
            path = error.ctx.command_path if error.ctx else "quorate"
            return CommandError(error.format_message(), f"Run `{path} --help` for usage.")
        case click.ClickException():
            return CommandError(error.format_message())
        case click.Abort() | KeyboardInterrupt():
            return CommandError("Interrupted.", code=ExitCode.INTERRUPTED)
        case OSError():
            prefix = f"{error.filename}: " if error.filename else ""
            return CommandError(f"{prefix}{error.strerror or error}", "Fix the problem and try again.")
        case _ if type(error).__name__ in ("ConfigError", "CertsError", "TokensError"):
            return CommandError(str(error), "Nothing was changed.")
        case ValueError():  # This can happen after a write, so do not claim that nothing was changed.
            return CommandError(str(error), "Fix the problem and try again.")
        case QuorateError():
            return CommandError(str(error).removesuffix(CONFIGURATION_ADVICE), *_advise(error))
    return None


def _advise(error: QuorateError) -> tuple[str, ExitCode]:
    """Return the hint and the exit code for an error of the client."""
    match error:
        case TaskFailedError() if (origin := find_origin(error)) is not None:
            return f"Run `quorate task show {origin.task}` for details.", ExitCode.FAILED
        case TaskCancelledError():
            return f"`quorate events {error.task}` shows its timeline.", ExitCode.FAILED
        case UpdateRejectedError() | UpdateUnreadError() | UpdateUnansweredError():
            return f"Run `quorate task show {error.task}` for details.", ExitCode.FAILED
        case ConnectError():
            return (
                "Start the peers with `quorate peer`, `quorate dev MODULE` or `quorate up FILE`, or set their "
                "addresses with --endpoints or QUORATE_ENDPOINTS. For a lone peer, use --data or QUORATE_DATA. For a "
                "TLS cluster, --cluster FILE provides addresses and certificates."
            ), ExitCode.CANNOT_CONNECT
        case OutcomeUnknownError():
            return "The request may have been applied. It is safe to retry with the same --key.", ExitCode.UNKNOWN
        case NotFoundError():
            hint = (
                "Check the name or ID, and --namespace. By default, failed tasks are retained for 30 days, and other "
                "finished tasks for 7 days."
            )
            return hint, ExitCode.NOT_FOUND
        case ConflictError():
            hint = "Check the current state with the corresponding `show` or `get` command."
            return _CONFLICT_HINTS.get(error.kind, hint), ExitCode.CONFLICT
        case NoQuorumError():
            hint = (
                "A majority of the peers must be reachable. Check them with `quorate member list`. Without a quorum, "
                "you can read with `--consistency stale` and store tasks with `quorate submit --outbox`."
            )
            return _UNAVAILABLE_HINTS.get(error.kind, hint), ExitCode.NO_QUORUM
        case RequestRejectedError():
            hint = _STATUS_HINTS.get(error.status, "Nothing was changed. Correct the request and try again.")
            hint = _LOST_VALUE_HINT if error.kind == "blob_lost" else hint
            return _SHARD_HINT if error.field == "Quorate-Shard" else hint, ExitCode.REJECTED
    return "", ExitCode.REJECTED


_SHARD_HINT = "Nothing was changed. Select a shard with --shard NAME or QUORATE_SHARD. `quorate status` lists them."

_LOST_VALUE_HINT = "An earlier backup may have a copy. The dashboard and /v1/health explain how to repair the value."

_UNAVAILABLE_HINTS = {
    "disk_full": "Nothing was changed. `quorate doctor` on the peer's host shows the free space.",
    "shard_unreachable": (
        "Nothing was changed. Check the shard with `quorate status`, or store the task for later delivery with "
        "`quorate submit --outbox`."
    ),
    "wrong_shard": "Nothing was changed. `quorate status` reports conflicts between the cluster files.",
}
"""Hints for HTTP 503 responses, by problem kind."""

_STATUS_HINTS = {
    401: "Authenticate with --token or QUORATE_TOKEN, or with --cert and --tls-key.",
    403: "Use a token or certificate that has the required permission.",
    404: "Nothing was changed. Check the endpoints, and the versions that `quorate member list` shows.",
    413: "Nothing was changed. Send a smaller request.",
    422: "Nothing was changed. Use a new --key, or repeat the original request exactly.",
    429: "Nothing was changed. Try again later.",
    501: "Nothing was changed. The cluster does not support this request.",
}


_CONFLICT_HINTS = {
    "held": "Try again later, or increase --wait-timeout.",
    "timed_out": "All parties must try again, with a longer --wait-timeout.",
    "broken": "All parties must wait at the barrier again.",
    "version_mismatch": "Run `quorate kv get KEY` to see the current version.",
    "needs_choice": "Nothing was changed. To choose, add --from failure or --from start.",
    "call_of_workflow": "Nothing was changed. Inspect the workflow with `quorate task why`.",
    "already_retried": "Nothing was changed. Follow the task with `quorate task show`.",
}
"""Hints for HTTP 409 responses, by problem kind."""
