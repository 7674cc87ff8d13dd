"""Entry point of a child process that runs `isolation="process"` handlers, one attempt at a time.

Invariants:
- The child never outlives its parent. It exits when its input closes, and Linux kills it when the thread that started
  it exits.
- Standard output is redirected to standard error, so handler output cannot corrupt the pipe to the parent.
"""

import ctypes
import os
import signal
import sys
import threading
import time
from queue import Queue

from quorate.consensus.protocol.commands import Refused
from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import StagingSettings
from quorate.node.handlers.registry import HandlerModuleError, HandlerRegistry
from quorate.node.workers.invocation import invoke_handler
from quorate.node.workers.ipc import (
    AttemptFinished,
    ChildReady,
    ChildRequest,
    InitChild,
    ParentResponse,
    RunAttempt,
    SignalAttempt,
    decode_to_child,
    encode_frame,
    read_frame,
)
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Failed, TaskError

PR_SET_PDEATHSIG = 1
NO_ATTEMPT = -1
"""Placeholder for the current fencing token while no attempt is running."""

WorkItem = tuple[Attempt, Context]


class ParentPipe:
    """Sends RPC requests and outcomes to the parent process.

    Invariant: at most one request is outstanding, and it belongs to the running attempt.
    """

    def __init__(self, output_fd: int) -> None:
        self._output_fd = output_fd
        self._write_lock = threading.Lock()
        self._call_lock = threading.Lock()
        self._responses: Queue[RpcResponse] = Queue(maxsize=1)
        self._fence = NO_ATTEMPT

    def begin(self, fence: int) -> None:
        self._fence = fence

    def channel_for(self, fence: int) -> "PipeChannel":
        return PipeChannel(self, fence)

    def call(self, fence: int, request: RpcRequest) -> RpcResponse:
        with self._call_lock:
            with self._write_lock:
                if self._fence != fence:
                    return Refused(
                        "stale_fence", "the handler's context can no longer be used, because this attempt has ended"
                    )
                _write(self._output_fd, encode_frame(ChildRequest(request)))
            # No timeout is needed: the parent either responds or exits, which also ends this process.
            return self._responses.get()

    def deliver(self, fence: int, response: RpcResponse) -> None:
        if fence == self._fence:
            self._responses.put(response)

    def end(self, outcome: AttemptOutcome) -> None:
        """Send the attempt's outcome to the parent process.

        If the handler left threads running, their later RPC requests are rejected.
        """
        with self._call_lock, self._write_lock:
            self._fence = NO_ATTEMPT
            _write(self._output_fd, encode_frame(AttemptFinished(outcome)))


class PipeChannel:
    """The `RpcChannel` of one attempt in a child process."""

    def __init__(self, pipe: ParentPipe, fence: int) -> None:
        self._pipe = pipe
        self._fence = fence

    def call(self, request: RpcRequest) -> RpcResponse:
        return self._pipe.call(self._fence, request)


def main() -> None:
    input_fd, output_fd = _detach_stdio()
    init = read_frame(input_fd, decode_to_child)
    if not isinstance(init, InitChild):
        return
    _exit_with_parent(init.parent)
    sys.path[:] = init.import_path
    registry = HandlerRegistry()
    _write(output_fd, encode_frame(ChildReady(_load_modules(registry, init.modules))))
    # The parent sends the next attempt only after the previous one has finished.
    work: Queue[WorkItem] = Queue(maxsize=1)
    pipe = ParentPipe(output_fd)
    listener_args = (input_fd, work, init.staging, pipe)
    threading.Thread(target=_listen, args=listener_args, name="quorate-commands", daemon=True).start()
    while True:
        attempt, context = work.get()
        context.started_at = time.monotonic()
        pipe.end(_run_attempt(registry, attempt, context, init.result_max_bytes))


def _run_attempt(
    registry: HandlerRegistry, attempt: Attempt, context: Context, result_max_bytes: int
) -> AttemptOutcome:
    handler = registry.get(attempt.handler, attempt.version)
    if handler is None:
        return Failed(
            TaskError("UnknownHandler", f"the child process found no handler {attempt.handler!r} in its modules")
        )
    return invoke_handler(handler, attempt, context, result_max_bytes)


def _listen(input_fd: int, work: "Queue[WorkItem]", settings: StagingSettings, pipe: ParentPipe) -> None:
    """Read the parent's messages in a separate thread, so that signals and EOF are seen while a handler runs."""
    context: Context | None = None
    while True:
        message = read_frame(input_fd, decode_to_child)
        match message:
            case RunAttempt(attempt):
                context = Context(attempt, settings)
                pipe.begin(context.raw_fence)
                context.channel = pipe.channel_for(context.raw_fence)
                work.put((attempt, context))
            case ParentResponse(fence, response):
                pipe.deliver(fence, response)
            case SignalAttempt(fence, cancelled, lost) if context is not None and context.raw_fence == fence:
                if cancelled:
                    context.cancelled.set(cancelled)
                if lost:
                    context.lost.set(lost)
            case None:
                os._exit(0)


def _load_modules(registry: HandlerRegistry, modules: list[str]) -> str:
    try:
        for module in modules:
            registry.load(module)
    except (HandlerModuleError, ValueError) as error:
        return str(error)
    return ""


def _detach_stdio() -> tuple[int, int]:
    """Move the parent's pipes to non-inheritable descriptors and redirect standard input and output."""
    input_fd, output_fd = os.dup(0), os.dup(1)
    devnull = os.open(os.devnull, os.O_RDONLY)
    os.dup2(devnull, 0)
    os.close(devnull)
    os.dup2(2, 1)
    return input_fd, output_fd


def _exit_with_parent(parent: int) -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None, use_errno=True).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        # The parent exited before prctl() took effect.
        os._exit(0)


def _write(fd: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(fd, view) :]


if __name__ == "__main__":
    main()
