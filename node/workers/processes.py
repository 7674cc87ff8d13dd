"""Child processes from the peer's side: one per worker thread of the process lane.

Law: a child runs one attempt at a time and can be ended at any moment: its death is an attempt's ending like any other,
and the next attempt gets a fresh child. Only the worker thread reads; whoever tells or kills takes the lock and finds
the attempt still running, or does nothing.
"""

import os
import select
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

import msgspec

import quorate
from quorate.consensus.protocol.commands import Acquire, Release, Withdraw
from quorate.consensus.protocol.handler_rpc import AwaitGrant, GetDefaults, GetValue, RpcRequest
from quorate.node.handlers.effects import StagingSettings, verify_child_effects
from quorate.node.workers.ipc import (
    AttemptFinished,
    ChildReady,
    ChildRequest,
    InitChild,
    ParentResponse,
    RunAttempt,
    SignalAttempt,
    decode_from_child,
    encode_frame,
    read_frame,
)
from quorate.node.workers.job import WorkerJob
from quorate.scheduling.model.task import AttemptOutcome, Failed, Returned, Succeeded, TaskError

START_TIMEOUT_S = 60.0
"""Importing the handlers' modules may take long; a child that is not ready by then is killed and the attempt given
back."""


class ChildDiedError(Exception):
    """The child ended without an answer."""


class ChildProcess:
    """One process, ready for attempts."""

    def __init__(self, modules: list[str], result_max_bytes: int, staging: StagingSettings) -> None:
        """Starts it and waits until its modules are loaded. Raises OSError, ChildDied."""
        self._staging = staging
        self._lock = threading.Lock()
        self._current_job: WorkerJob | None = None
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-m", "quorate.node.workers.child"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            env=_environment(),
            # Its own group: an interrupt from the keyboard is the peer's to handle, and killing takes what the handler
            # started along.
            start_new_session=True,
        )
        if self._process.stdin is None or self._process.stdout is None:
            raise ChildDiedError("no pipes")
        self._write_fd, self._read_fd = self._process.stdin.fileno(), self._process.stdout.fileno()
        os.set_blocking(self._write_fd, False)
        try:
            self._initialize(InitChild(os.getpid(), sys.path, modules, result_max_bytes, staging))
        except BaseException:
            self.close()
            raise

    def _initialize(self, hello: InitChild) -> None:
        self._write(encode_frame(hello))
        if not _is_ready(self._read_fd, select.POLLIN, START_TIMEOUT_S):
            raise ChildDiedError(f"it was not ready within {START_TIMEOUT_S:.0f} s")
        answer = read_frame(self._read_fd, decode_from_child)
        if not isinstance(answer, ChildReady):
            raise ChildDiedError(f"it did not start: {self._describe_exit()}")
        if answer.problem:
            raise ChildDiedError(answer.problem)

    def run(self, run: WorkerJob) -> AttemptOutcome:
        """Raises ChildDied."""
        begin = encode_frame(RunAttempt(run.attempt))
        with self._lock:
            self._current_job = run
        run.kill = lambda: self._kill(run)
        run.context.notifier.set_listener(lambda: self._forward_signals(run))
        try:
            if run.kill_requested:
                self._kill(run)
            with self._lock:
                self._write(begin)
            # What was told while the lock was taken for writing.
            self._forward_signals(run)
            answer = read_frame(self._read_fd, decode_from_child)
            while isinstance(answer, ChildRequest):
                self._forward_request(run, answer)
                answer = read_frame(self._read_fd, decode_from_child)
        except (OSError, msgspec.DecodeError) as error:
            raise ChildDiedError(str(error)) from error
        finally:
            run.context.notifier.clear_listener()
            run.kill = None
            with self._lock:
                self._current_job = None
        if isinstance(answer, AttemptFinished):
            return self._verify_outcome(run, answer.outcome)
        raise ChildDiedError(self._describe_exit())

    def _forward_request(self, run: WorkerJob, asked: ChildRequest) -> None:
        answered = encode_frame(
            ParentResponse(run.context.raw_fence, run.context.channel.call(_bind_to_attempt(run, asked.request)))
        )
        with self._lock:
            self._write(answered)
        # What was told while the lock was taken for writing.
        self._forward_signals(run)

    def _verify_outcome(self, run: WorkerJob, ending: AttemptOutcome) -> AttemptOutcome:
        """A child runs the user's code: what it says was staged is looked at again here."""
        if not isinstance(ending, Succeeded):
            return ending
        refusal = verify_child_effects(run.attempt, self._staging, ending.staged, ending.effects)
        return Failed(TaskError("StagedRefused", refusal, "forbidden"), ending.ran_ms) if refusal else ending

    def close(self) -> None:
        """Killed, with everything in its process group."""
        self._kill_group()
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                pipe.close()
        self._process.wait()

    def _forward_signals(self, run: WorkerJob) -> None:
        """From any thread; never blocks. A message this short is written whole or not at all (POSIX: PIPE_BUF), and not
        at all only to a child so stuck that nothing but killing helps."""
        context = run.context
        if not (context.cancelled or context.lost) or not self._lock.acquire(blocking=False):
            return
        try:
            if self._current_job is run:
                os.write(
                    self._write_fd,
                    encode_frame(SignalAttempt(context.raw_fence, context.cancelled.reason, context.lost.reason)),
                )
        except OSError:
            return
        finally:
            self._lock.release()

    def _kill(self, run: WorkerJob) -> None:
        with self._lock:
            if self._current_job is run:
                self._kill_group()

    def _kill_group(self) -> None:
        if self._process.returncode is not None:
            return
        try:
            os.killpg(self._process.pid, signal.SIGKILL)
        except ProcessLookupError:
            return

    def _write(self, data: bytes) -> None:
        view = memoryview(data)
        while view:
            try:
                view = view[os.write(self._write_fd, view) :]
            except BlockingIOError:
                _is_ready(self._write_fd, select.POLLOUT, START_TIMEOUT_S)

    def _describe_exit(self) -> str:
        self._kill_group()
        code = self._process.wait()
        if code < 0:
            return f"the handler's process was ended by {signal.Signals(-code).name}"
        return f"the handler's process ended with exit code {code}"


class ProcessRunner:
    """Runs attempts in a child of its own, started at the first one and replaced when it dies."""

    def __init__(self, modules: Callable[[], list[str]], result_max_bytes: int, staging: StagingSettings) -> None:
        self._modules = modules
        self._result_max_bytes = result_max_bytes
        self._staging = staging
        self._child: ChildProcess | None = None

    def run(self, run: WorkerJob) -> AttemptOutcome:
        try:
            if self._child is None:
                self._child = ChildProcess(self._modules(), self._result_max_bytes, self._staging)
        except (OSError, ChildDiedError) as error:
            return Failed(TaskError("ProcessDied", f"no child process for {run.handler.name}: {error}"))
        if run.context.cancelled:
            return Returned(run.context.cancelled.reason)
        try:
            return self._child.run(run)
        except ChildDiedError as died:
            self.close()
            stop = run.context.stop_reason
            return Returned(stop) if stop else Failed(TaskError("ProcessDied", str(died)))

    def close(self) -> None:
        if self._child is not None:
            self._child.close()
            self._child = None


def _bind_to_attempt(run: WorkerJob, question: RpcRequest) -> RpcRequest:
    """The child speaks for the attempt it runs, and for no other."""
    if isinstance(question, GetValue | GetDefaults | AwaitGrant):
        return question
    if isinstance(question, Acquire | Release | Withdraw):
        return msgspec.structs.replace(question, lease=run.attempt.owner_id)
    return msgspec.structs.replace(question, task=run.attempt.task, fence=run.attempt.fence)


def _is_ready(fd: int, event: int, within_s: float) -> bool:
    """poll, because select knows no descriptor above 1,023, and a busy peer has them."""
    poller = select.poll()
    poller.register(fd, event)
    return bool(poller.poll(within_s * 1000))


def _environment() -> dict[str, str]:
    """Where the child finds us; it takes over the whole import path with its first message."""
    home = str(Path(quorate.__file__).parent.parent)
    old = os.environ.get("PYTHONPATH")
    return {**os.environ, "PYTHONPATH": os.pathsep.join([home, old] if old else [home])}
