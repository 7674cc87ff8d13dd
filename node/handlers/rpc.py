"""From a handler to its peer and back, while the handler runs.

Law: whoever asks waits for one answer, which comes within a bounded time; that none came is an answer too. The peer is
only ever touched on its own thread.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from typing import Protocol

from quorate.consensus.protocol.commands import Done, Refused, Unknown
from quorate.consensus.protocol.handler_rpc import RPC_TIMEOUT_S, RpcRequest, RpcResponse, ValueReply

GRACE_S = 2.0
"""After the peer's own deadline, before we give up on the peer."""

RpcListener = Callable[[RpcRequest, Callable[[RpcResponse], None]], None]


class RpcChannel(Protocol):
    def call(self, question: RpcRequest) -> RpcResponse:
        """Waits for the answer. Called by the handler's own code."""


class OperationFailedError(RuntimeError):
    """What a handler asked of the cluster was not done. `reason`: a stable word."""

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(detail or reason.replace("_", " "))
        self.reason = reason


class StaleFenceError(OperationFailedError):
    """The attempt is no longer the current one: another has the task, or it was cancelled. Stop."""


class OperationTimeoutError(OperationFailedError):
    """The cluster did not answer in time; it may or may not have been done, and asking again is safe."""


class NullChannel:
    """Where no peer listens."""

    def call(self, question: RpcRequest) -> RpcResponse:
        return Unknown(f"no peer listens to {type(question).__name__} here")


def null_listener(question: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
    """Where no peer listens."""
    reply(NullChannel().call(question))


class EventLoopChannel:
    """For the threads of a peer whose loop runs in another thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.listener: RpcListener = null_listener
        """Called on the loop's thread."""
        self._loop = loop

    def call(self, question: RpcRequest) -> RpcResponse:
        answer: Future[RpcResponse] = Future()
        try:
            self._loop.call_soon_threadsafe(self.listener, question, answer.set_result)
            return answer.result(RPC_TIMEOUT_S + GRACE_S)
        except TimeoutError:
            return Unknown("the peer did not answer in time")
        except RuntimeError:
            return Unknown("the peer has stopped")


def expect_value(answer: RpcResponse) -> ValueReply:
    """Raises NotDone."""
    if isinstance(answer, ValueReply):
        return answer
    raise to_error(answer)


def expect_success(answer: RpcResponse) -> list[str]:
    """Raises NotDone."""
    if isinstance(answer, Done):
        return answer.value
    raise to_error(answer)


def to_error(answer: RpcResponse) -> OperationFailedError:
    match answer:
        case Refused("stale_fence", detail):
            return StaleFenceError("stale_fence", detail)
        case Refused(reason, detail) if reason in _TRANSIENT_REASONS:
            return OperationTimeoutError(reason, detail)
        case Refused(reason, detail):
            return OperationFailedError(reason, detail)
        case Unknown(detail):
            return OperationTimeoutError("unknown", detail or "no answer from the cluster in time")
    return OperationFailedError("malformed", f"got {type(answer).__name__}, expected another kind of answer")


_TRANSIENT_REASONS = frozenset({"no_quorum", "overloaded", "window", "quarantined", "superseded"})
