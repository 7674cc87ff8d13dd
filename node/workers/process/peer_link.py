"""A worker's link to its peer, over which it sends messages and makes the requests of handlers.

Invariant: a process that a handler has forked sends no request. Its response would go to the worker.
"""

import itertools
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Protocol

from quorate.consensus.protocol.commands import SaveCheckpoint, Unknown
from quorate.consensus.protocol.handler_rpc import RPC_TIMEOUT_S, FetchBlob, GetDefaults, RpcRequest, RpcResponse
from quorate.consensus.protocol.telemetry import Progress
from quorate.conversion.blobs import find_blobs
from quorate.node.workers.process.body_threads import BodyThreads
from quorate.node.workers.process.event_loop import HandlerLoop
from quorate.node.workers.protocol.messages import FromWorker, HandlerRequest
from quorate.scheduling.model.task import Attempt, TaskId

RPC_GRACE_S = 2.0
"""Seconds that a handler keeps waiting after its request's timeout, so that the peer can report the timeout itself."""

Reply = Callable[[RpcResponse], None]

_request_numbers = itertools.count()


class Send(Protocol):
    def __call__(self, message: FromWorker, *, batch: bool) -> None:
        """Send a message to the peer from any thread. With `batch`, it may wait briefly for other messages."""


class PeerLink:
    """The link that all attempts of one worker share. Any thread may use it."""

    def __init__(self, send: Send, loop: HandlerLoop, body_threads: BodyThreads) -> None:
        self.send = send
        self.threads_awaiting_peer: set[int] = set()
        """The threads that wait for a response. They are not stalled, because a new worker would get it no sooner.

        The event loop is among them only while it waits for a large value.
        """
        self.defaults: dict[tuple[int, GetDefaults], RpcResponse] = {}
        """A cache of the task defaults that workflows have read, by version (`Attempt.defaults_index`) and request."""
        self.unsent_progress: dict[tuple[TaskId, int], Progress] = {}
        """The latest progress report of each attempt, by task ID and fencing token.

        A report waits here for the next heartbeat, which limits the rate of messages however often a handler reports.
        """
        self._loop = loop
        self._body_threads = body_threads
        self._replies: dict[int, Reply] = {}
        """The callback of each unanswered request, by its number."""
        self._pid = os.getpid()
        """The worker's process ID. It differs from `os.getpid()` in a process that a handler has forked."""

    @property
    def is_in_forked_child(self) -> bool:
        """Whether the caller runs in a process that a handler has forked from the worker."""
        return os.getpid() != self._pid

    def exit_if_in_forked_child(self) -> None:
        if self.is_in_forked_child:
            os._exit(0)  # The handler called `os.fork()` and returned in the child as well.

    def send_request(self, attempt: Attempt, request: RpcRequest, reply: Reply, *, batch: bool) -> int:
        """Send a request of an attempt, and return its number.

        `reply` receives the response and must not block. With `batch`, the request may wait briefly for other messages.
        """
        number = next(_request_numbers)
        self.exit_if_in_forked_child()
        self._replies[number] = reply
        self.send(HandlerRequest(number, attempt.task, attempt.fence, request), batch=batch)
        return number

    def await_response(self, number: int, request: RpcRequest, response: Future[RpcResponse]) -> RpcResponse:
        """Block until the peer has answered a request from `send_request`, or until the request has timed out.

        A timeout is returned as `Unknown`, because the peer may still apply the request.
        """
        # If the caller is a workflow's function, the queued turns of other workflows go to another thread meanwhile.
        self._body_threads.hand_over()
        thread = threading.get_ident()
        try:
            # A thread in this set is not blamed for a stall. An async handler that blocks the event loop with a request
            # is blamed, unless the request transfers a large value.
            if thread != self._loop.thread or _is_transfer(request):
                self.threads_awaiting_peer.add(thread)
            return response.result(RPC_TIMEOUT_S + RPC_GRACE_S)
        except TimeoutError:
            self._replies.pop(number, None)
            return Unknown("the peer did not respond in time to the handler's request, which may still be applied")
        finally:
            self.threads_awaiting_peer.discard(thread)

    def on_response(self, number: int, response: RpcResponse) -> None:
        """Pass a response to its callback, unless the request has timed out."""
        if reply := self._replies.pop(number, None):
            reply(response)


def _is_transfer(request: RpcRequest) -> bool:
    """Return whether the response to a request waits for a large value to cross the network."""
    if isinstance(request, SaveCheckpoint):
        return bool(find_blobs(request.checkpoint.state))
    return isinstance(request, FetchBlob)
