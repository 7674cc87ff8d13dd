"""A child process that runs handlers of `isolation="process"`, one at a time: `python -m quorate.node.workers.child`.

Laws:
- It does not outlive its parent: the kernel kills it with the thread that started it (Linux), and the end of its input
  ends it.
- Its own standard output is the errors' stream: whatever a handler prints, the line to the parent carries frames only.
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
"""In place of a fence, while no attempt runs."""

WorkItem = tuple[Attempt, Context]


class ParentPipe:
    """To the peer through the parent: a question goes out on the answers' pipe, its answer comes in with the commands.

    Invariant: one question at a time, and only of the attempt that runs.
    """

    def __init__(self, answers: int) -> None:
        self._output_fd = answers
        self._write_lock = threading.Lock()
        self._call_lock = threading.Lock()
        self._responses: Queue[RpcResponse] = Queue(maxsize=1)
        self._fence = NO_ATTEMPT

    def begin(self, fence: int) -> None:
        self._fence = fence

    def channel_for(self, fence: int) -> "PipeChannel":
        return PipeChannel(self, fence)

    def call(self, fence: int, question: RpcRequest) -> RpcResponse:
        with self._call_lock:
            with self._write_lock:
                if self._fence != fence:
                    return Refused("stale_fence", "this attempt has ended")
                _write(self._output_fd, encode_frame(ChildRequest(question)))
            # The parent answers every question, or ends; and then so do we.
            return self._responses.get()

    def deliver(self, fence: int, answer: RpcResponse) -> None:
        if fence == self._fence:
            self._responses.put(answer)

    def end(self, ending: AttemptOutcome) -> None:
        """A thread that a handler left behind asks nothing more."""
        with self._call_lock, self._write_lock:
            self._fence = NO_ATTEMPT
            _write(self._output_fd, encode_frame(AttemptFinished(ending)))


class PipeChannel:
    """`Line` of one attempt."""

    def __init__(self, pipe: ParentPipe, fence: int) -> None:
        self._pipe = pipe
        self._fence = fence

    def call(self, question: RpcRequest) -> RpcResponse:
        return self._pipe.call(self._fence, question)


def main() -> None:
    commands, answers = _detach_stdio()
    hello = read_frame(commands, decode_to_child)
    if not isinstance(hello, InitChild):
        return
    _exit_with_parent(hello.parent)
    sys.path[:] = hello.import_path
    registry = HandlerRegistry()
    _write(answers, encode_frame(ChildReady(_load_modules(registry, hello.modules))))
    # One at a time: the parent sends the next attempt when this one has ended.
    work: Queue[WorkItem] = Queue(maxsize=1)
    line = ParentPipe(answers)
    listening = (commands, work, hello.staging, line)
    threading.Thread(target=_listen, args=listening, name="quorate-commands", daemon=True).start()
    while True:
        attempt, context = work.get()
        context.started_at = time.monotonic()
        line.end(_run_attempt(registry, attempt, context, hello.result_max_bytes))


def _run_attempt(
    registry: HandlerRegistry, attempt: Attempt, context: Context, result_max_bytes: int
) -> AttemptOutcome:
    handler = registry.get(attempt.handler, attempt.version)
    if handler is None:
        return Failed(
            TaskError("UnknownHandler", f"the child process found no handler {attempt.handler!r} in its modules")
        )
    return invoke_handler(handler, attempt, context, result_max_bytes)


def _listen(commands: int, work: "Queue[WorkItem]", rules: StagingSettings, line: ParentPipe) -> None:
    """On a thread of its own, so that a busy handler is told, and a dead parent noticed."""
    context: Context | None = None
    while True:
        message = read_frame(commands, decode_to_child)
        match message:
            case RunAttempt(attempt):
                context = Context(attempt, rules)
                line.begin(context.raw_fence)
                context.channel = line.channel_for(context.raw_fence)
                work.put((attempt, context))
            case ParentResponse(fence, answer):
                line.deliver(fence, answer)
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
    """Copies that programs started by handlers do not inherit, with harmless ends in their place."""
    commands, answers = os.dup(0), os.dup(1)
    nothing = os.open(os.devnull, os.O_RDONLY)
    os.dup2(nothing, 0)
    os.close(nothing)
    os.dup2(2, 1)
    return commands, answers


def _exit_with_parent(parent: int) -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None, use_errno=True).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        # It died before the kernel was asked.
        os._exit(0)


def _write(fd: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(fd, view) :]


if __name__ == "__main__":
    main()
