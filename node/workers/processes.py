"""Manage the child processes that run isolated handlers, one per worker thread.

Invariants:
- A child runs one attempt at a time and can be killed at any moment. Its exit becomes that attempt's outcome, and the
  next attempt gets a new child.
- Only the worker thread reads from the child. Other threads signal or kill it under the lock, and only if the same
  attempt is still running.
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
"""Time allowed for a child to import the handler modules. After that it is killed and the attempt fails."""


class ChildDiedError(Exception):
    """The child process exited without reporting an outcome."""


class ChildProcess:
    """A child process and the pipes to it."""

    def __init__(self, modules: list[str], result_max_bytes: int, staging: StagingSettings) -> None:
        """Start the child and wait until it has imported its modules. Raises OSError or ChildDiedError."""
        self._staging = staging
        self._lock = threading.Lock()
        self._current_job: WorkerJob | None = None
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-m", "quorate.node.workers.child"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            env=_environment(),
            # A separate process group shields the child from Ctrl-C and lets us kill its descendants.
            start_new_session=True,
        )
        if self._process.stdin is None or self._process.stdout is None:
            raise ChildDiedError("the pipes to the child process could not be opened")
        self._write_fd, self._read_fd = self._process.stdin.fileno(), self._process.stdout.fileno()
        os.set_blocking(self._write_fd, False)
        try:
            self._initialize(InitChild(os.getpid(), sys.path, modules, result_max_bytes, staging))
        except BaseException:
            self.close()
            raise

    def _initialize(self, init: InitChild) -> None:
        self._write(encode_frame(init))
        if not _is_ready(self._read_fd, select.POLLIN, START_TIMEOUT_S):
            raise ChildDiedError(f"the child process's startup timed out after {START_TIMEOUT_S:.0f} s")
        message = read_frame(self._read_fd, decode_from_child)
        if not isinstance(message, ChildReady):
            raise ChildDiedError(f"the child process's startup failed: {self._describe_exit()}")
        if message.problem:
            raise ChildDiedError(message.problem)

    def run(self, job: WorkerJob) -> AttemptOutcome:
        """Run an attempt in the child and serve its RPC requests. Raises ChildDiedError."""
        begin = encode_frame(RunAttempt(job.attempt))
        with self._lock:
            self._current_job = job
        job.kill = lambda: self._kill(job)
        job.context.notifier.set_listener(lambda: self._forward_signals(job))
        try:
            if job.kill_requested:
                self._kill(job)
            with self._lock:
                self._write(begin)
            # Forward any signal that was set while the lock was held.
            self._forward_signals(job)
            message = read_frame(self._read_fd, decode_from_child)
            while isinstance(message, ChildRequest):
                self._forward_request(job, message)
                message = read_frame(self._read_fd, decode_from_child)
        except (OSError, msgspec.DecodeError) as error:
            raise ChildDiedError(str(error)) from error
        finally:
            job.context.notifier.clear_listener()
            job.kill = None
            with self._lock:
                self._current_job = None
        if isinstance(message, AttemptFinished):
            return self._verify_outcome(job, message.outcome)
        raise ChildDiedError(self._describe_exit())

    def _forward_request(self, job: WorkerJob, message: ChildRequest) -> None:
        response = encode_frame(
            ParentResponse(job.context.raw_fence, job.context.channel.call(_bind_to_attempt(job, message.request)))
        )
        with self._lock:
            self._write(response)
        # Forward any signal that was set while the lock was held.
        self._forward_signals(job)

    def _verify_outcome(self, job: WorkerJob, outcome: AttemptOutcome) -> AttemptOutcome:
        """Recheck the side effects that the child returned, because user code could have bypassed its validation."""
        if not isinstance(outcome, Succeeded):
            return outcome
        denial = verify_child_effects(job.attempt, self._staging, outcome.staged, outcome.effects)
        return Failed(TaskError("StagedRefused", denial, "forbidden"), outcome.ran_ms) if denial else outcome

    def close(self) -> None:
        """Kill the child's process group and close the pipes."""
        self._kill_group()
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                pipe.close()
        self._process.wait()

    def _forward_signals(self, job: WorkerJob) -> None:
        """Send the attempt's cancellation signals to the child without blocking. Any thread may call this.

        The message is smaller than PIPE_BUF, so the write is atomic (POSIX). A failed write is ignored, because it
        means that the child has stopped reading its pipe and has to be killed anyway.
        """
        context = job.context
        if not (context.cancelled or context.lost) or not self._lock.acquire(blocking=False):
            return
        try:
            if self._current_job is job:
                os.write(
                    self._write_fd,
                    encode_frame(SignalAttempt(context.raw_fence, context.cancelled.reason, context.lost.reason)),
                )
        except OSError:
            return
        finally:
            self._lock.release()

    def _kill(self, job: WorkerJob) -> None:
        with self._lock:
            if self._current_job is job:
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
            return f"the handler's process was killed by {signal.Signals(-code).name}"
        return f"the handler's process ended with exit code {code}"


class ProcessRunner:
    """Runs attempts in a child process, which starts on first use and is replaced if it dies."""

    def __init__(self, modules: Callable[[], list[str]], result_max_bytes: int, staging: StagingSettings) -> None:
        self._modules = modules
        self._result_max_bytes = result_max_bytes
        self._staging = staging
        self._child: ChildProcess | None = None

    def run(self, job: WorkerJob) -> AttemptOutcome:
        try:
            if self._child is None:
                self._child = ChildProcess(self._modules(), self._result_max_bytes, self._staging)
        except (OSError, ChildDiedError) as error:
            return Failed(TaskError("ProcessDied", f"cannot start a process for {job.handler.name}: {error}"))
        if job.context.cancelled:
            return Returned(job.context.cancelled.reason)
        try:
            return self._child.run(job)
        except ChildDiedError as died:
            self.close()
            stop_reason = job.context.stop_reason
            return Returned(stop_reason) if stop_reason else Failed(TaskError("ProcessDied", str(died)))

    def close(self) -> None:
        if self._child is not None:
            self._child.close()
            self._child = None


def _bind_to_attempt(job: WorkerJob, request: RpcRequest) -> RpcRequest:
    """Overwrite the attempt identity in a request, so that a child cannot act for another attempt."""
    if isinstance(request, GetValue | GetDefaults | AwaitGrant):
        return request
    if isinstance(request, Acquire | Release | Withdraw):
        return msgspec.structs.replace(request, lease=job.attempt.owner_id)
    return msgspec.structs.replace(request, task=job.attempt.task, fence=job.attempt.fence)


def _is_ready(fd: int, event: int, timeout_s: float) -> bool:
    """Wait for an event on a descriptor. This uses poll() because select() cannot handle descriptors above 1,023."""
    poller = select.poll()
    poller.register(fd, event)
    return bool(poller.poll(timeout_s * 1000))


def _environment() -> dict[str, str]:
    """Return an environment in which the child can import Quorate. `InitChild` then sets the full import path."""
    package_root = str(Path(quorate.__file__).parent.parent)
    inherited = os.environ.get("PYTHONPATH")
    return {**os.environ, "PYTHONPATH": os.pathsep.join([package_root, inherited] if inherited else [package_root])}
