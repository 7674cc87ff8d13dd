"""Blocking calls from a running handler to its peer.

Invariant: every call returns one response within a bounded time. A timeout is reported as an unknown outcome.
"""

from typing import Protocol

from quorate.consensus.protocol.commands import Done, Refused, Unknown
from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.errors import LeaseLostError, QuorateError


class RpcLink(Protocol):
    def call(self, request: RpcRequest) -> RpcResponse:
        """Send a request from the handler's thread and wait for the response."""


class OperationFailedError(QuorateError, RuntimeError):
    """A cluster operation that a handler requested did not complete.

    Attributes:
        reason: A stable, machine-readable error code.
    """

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(detail or reason.replace("_", " "))
        self.reason = reason


class StaleFenceError(OperationFailedError, LeaseLostError):
    """The attempt no longer owns its task, which was reassigned or cancelled. The handler should stop."""


class OperationTimeoutError(OperationFailedError):
    """The cluster did not respond in time. The operation may have been applied, and it is safe to retry."""


class NullLink:
    """A placeholder RPC link for a handler context that is not attached to a peer. Every call fails."""

    def call(self, request: RpcRequest) -> RpcResponse:
        return Unknown(f"cannot send {type(request).__name__}: the context is not attached to a peer")


def expect_success(response: RpcResponse) -> list[str]:
    """Return the values of a successful command, or raise OperationFailedError."""
    if isinstance(response, Done):
        return response.value
    raise to_error(response)


def to_error(response: RpcResponse) -> OperationFailedError:
    match response:
        case Refused("stale_fence", detail=detail):
            return StaleFenceError("stale_fence", detail)
        case Refused(reason, detail=detail) if reason in _TRANSIENT_REASONS:
            return OperationTimeoutError(reason, detail)
        case Refused(reason, detail=detail):
            return OperationFailedError(reason, detail)
        case Unknown(detail):
            return OperationTimeoutError("unknown", detail or "the cluster did not respond in time")
    detail = f"the peer answered the handler's request with the unexpected response type {type(response).__name__}"
    return OperationFailedError("malformed", detail)


_TRANSIENT_REASONS = frozenset({"disk_hung", "no_quorum", "overloaded", "window", "quarantined", "superseded"})
