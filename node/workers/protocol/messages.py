"""The messages that a peer and its workers exchange, as length-prefixed msgpack.

Invariants:
- A worker process first sends a greeting with its build. Messages follow only if the peer has the same build.
- Messages contain only data, never code, and a frame's length is checked before the frame is buffered.
"""

from typing import Generic, TypeVar

import msgspec

from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.consensus.protocol.telemetry import Progress
from quorate.node.handlers.effects import DEFAULT_STAGING, StagingSettings
from quorate.node.handlers.registry import HandlerManifest, HandlerSources
from quorate.node.system.host import WorkersConfig
from quorate.node.system.logs import DEFAULT_LOGGING, LogSettings
from quorate.node.task_logs.files import LogId
from quorate.scheduling.model.hooks import OutboxDelivery
from quorate.scheduling.model.journal import JournalPage
from quorate.scheduling.model.task import Attempt, AttemptOutcome, TaskError, TaskId

FRAME_MAX_BYTES = 1024 * 1024 * 1024
"""Maximum size of a message. No valid attempt or result comes near it, so a larger size indicates corruption."""
_HEADER_BYTES = 4
DELIVERIES_MAX = 10_000
"""Maximum number of outbox deliveries that wait for their hooks, in the peer and in a worker. Others are logged."""
STUCK_STEP = "a step did not stop"
"""The reason in `AttemptStack` for a workflow whose steps can be ended only by killing the worker."""
NAMESPACE_WORKERS = 4
"""The number of shared workers beyond `max_processes` that may be started to keep namespaces apart."""

GREETING_PREFIX = b"quorate-worker "
"""A greeting is this prefix, the worker's build and a newline. All releases must be able to read it."""
GREETING_MAX_BYTES = 1_024

T = TypeVar("T")


class WorkerSettings(WorkersConfig, frozen=True):
    """The `workers` section of the cluster file, and what a worker needs from the other sections."""

    max_threads: int = 16
    max_processes: int = 1
    """The values of `max` and `processes`, or their defaults for this host."""
    blob_directory: str = ""
    staging: StagingSettings = DEFAULT_STAGING
    logging: LogSettings = DEFAULT_LOGGING
    task_log_directory: str = ""
    endpoints: tuple[str, ...] = ()
    """The URLs of the peer and the other members, for the worker's default client."""
    ca: str | None = None
    interrupt_in_process: bool = False
    """Whether `Interrupted` is also raised in handlers that run in the process of an embedded peer."""
    stops_last_worker: bool = False
    """Whether even the last shared worker process is stopped when it is idle."""

    @property
    def max_workers(self) -> int:
        """The limit on the number of workers, which applies separately to shared workers and to isolated ones.

        Each of `max_threads` synchronous attempts may keep a retired worker alive. The limit then still leaves room for
        `max_processes` serving workers, a replacement for each, and the workers that keep namespaces apart. Draining
        workers do not count, and neither do those that a reload has replaced.
        """
        return self.max_threads + 2 * self.max_processes + NAMESPACE_WORKERS


class _Message(msgspec.Struct, array_like=True, tag=True):
    """The base class of messages, which are tagged with the name of their class."""


# --- From the peer to a worker ---


class InitWorker(msgspec.Struct, frozen=True, tag=True):
    """The first message to a worker process. An `isolated` worker receives one attempt at a time.

    With `may_fork`, the process becomes the fork server instead of a worker, unless the imports make that unsafe.
    """

    import_path: list[str]
    sources: HandlerSources
    settings: WorkerSettings
    isolated: bool
    may_fork: bool


class RunAttempt(_Message):
    """Queue an attempt. `slot` is its position in the `SharedState`, which the worker returns in `AttemptFinished`."""

    slot: int
    attempt: Attempt


class SetThreadLimit(_Message):
    """Set how many synchronous attempts the worker may run at once (`limit`).

    `step_limit` covers those attempts and the synchronous steps of async workflows together.
    """

    limit: int
    step_limit: int = 1


class JournalNews(_Message):
    """New entries for the workflow that runs in `slot`."""

    slot: int
    page: JournalPage


class EvictWorkflow(_Message):
    """Free the memory of the workflow that the attempt with this fencing token has left in the cache."""

    task: TaskId
    fence: int


class SignalAttempt(_Message):
    """Tell an attempt why it was cancelled, that the peer lost its lease, or both."""

    slot: int
    cancel_reason: str
    has_lost_lease: bool


class HandlerResponse(_Message):
    """The answer to the `HandlerRequest` with the same `number`."""

    number: int
    response: RpcResponse


class LogFailure(_Message):
    """Log a failure that the peer detected, so that the application's log handlers and error trackers receive it."""

    task: TaskId
    handler: str
    attempt: int
    error: TaskError
    trace: str = ""


class StopWorker(_Message):
    """Run the stop hooks and exit. The peer sends this only to a worker without running attempts."""


# --- Between the peer and the fork server ---


class ForkServerReady(_Message):
    """The process has imported the modules and has become the fork server."""


class ForkUnsafe(_Message):
    """The process continues as a worker. `obstacle` continues the sentence "the imports have left"."""

    obstacle: str


class ForkWorker(_Message):
    """Fork a worker. The frame carries the descriptors of its socket and its memory file."""


class WorkerForked(_Message):
    """The answer to `ForkWorker`, with the process ID of the new worker's reaper."""

    pid: int


class ForkFailed(_Message):
    """The other answer to `ForkWorker`."""

    problem: str


class CollectWorker(_Message):
    """Ask for the exit code of a worker's reaper."""

    pid: int


class WorkerCollected(_Message):
    """The answer to `CollectWorker`. `exit_code` is None if the process has not exited yet."""

    pid: int
    exit_code: int | None


# --- From a worker to the peer ---


class WorkerStarting(_Message):
    """The worker begins a step of its startup. `step` continues the sentence "the worker is"."""

    pid: int
    step: str


class WorkerReady(_Message):
    """The worker has imported its modules and run its start hooks."""

    pid: int
    manifest: HandlerManifest


class WorkerFailed(_Message):
    """The worker could not start."""

    problem: str


class RetireWorker(_Message):
    """The worker asks the peer to replace it when its attempts have finished."""

    reason: str


class ThreadRefused(_Message):
    """The host has refused to start a thread, so the worker needs those of its cached workflows."""


class WorkflowReport(msgspec.Struct, array_like=True):
    """How an attempt of a workflow has used the cache."""

    was_cached: bool
    replay_ms: int | None
    """The duration of the replay, or None if the attempt needed none or did not complete it."""
    cached_bytes: int = 0
    """The estimated size of the function that stays in memory, or 0."""
    has_thread: bool = False
    """Whether that function keeps a thread, as an async one also does inside a synchronous call."""


class AttemptFinished(_Message):
    """The outcome of an attempt, and the elapsed and CPU time that a synchronous handler took.

    For a workflow of either kind, these are the times of its steps, per journal write.
    `signalled` is true if the worker has received a signal to stop, which may also have ended the handler's children.
    """

    slot: int
    outcome: AttemptOutcome
    ran_ms: float = 0.0
    cpu_ms: float = 0.0
    signalled: bool = False
    workflow: WorkflowReport | None = None


class AttemptStack(_Message):
    """Where a handler was when it was asked to stop, and the reason, which may be a lease that expired unnoticed."""

    slot: int
    reason: str
    stack: str


class LoopStack(_Message):
    """Where the asyncio task is that has been blocking the event loop. It replaces earlier reports."""

    stack: str


class AttemptInterrupted(_Message):
    """The worker is about to raise `Interrupted`, or a step is stuck. A worker process then starts no attempts."""

    slot: int


class HandlerRequest(_Message):
    """An RPC request from a running attempt. The `HandlerResponse` has the same `number`."""

    number: int
    task: TaskId
    fence: int
    request: RpcRequest


class LogGrown(_Message):
    """The log of an attempt may now occupy up to `size_bytes` of disk space."""

    log: LogId
    size_bytes: int


class ProgressUpdate(_Message):
    task: TaskId
    fence: int
    progress: Progress


_WorkerReport = WorkerStarting | WorkerReady | WorkerFailed | RetireWorker | ThreadRefused | LoopStack
_AttemptReport = AttemptStack | AttemptInterrupted | HandlerRequest | LogGrown | ProgressUpdate
_ForkReport = ForkServerReady | ForkUnsafe | WorkerForked | ForkFailed | WorkerCollected
FromWorker = _WorkerReport | _AttemptReport | _ForkReport | AttemptFinished
_AttemptOrder = RunAttempt | SignalAttempt | HandlerResponse | JournalNews
ToWorker = _AttemptOrder | SetThreadLimit | EvictWorkflow | LogFailure | OutboxDelivery | StopWorker
ToForkServer = ForkWorker | CollectWorker | StopWorker

_encode = msgspec.msgpack.Encoder().encode


def encode_frame(message: InitWorker | ToWorker | ToForkServer | FromWorker) -> bytes:
    body = _encode(message)
    return len(body).to_bytes(_HEADER_BYTES) + body


class FrameReader(Generic[T]):
    """Splits a byte stream into messages."""

    def __init__(self, decoder: "msgspec.msgpack.Decoder[T]") -> None:
        self._decode = decoder.decode
        self._buffer = bytearray()

    def feed(self, data: bytes) -> list[T]:
        """Return the messages that `data` completes. Raises `msgspec.DecodeError` for an invalid frame."""
        buffer = self._buffer
        buffer += data
        messages: list[T] = []
        position = 0
        while (start := position + _HEADER_BYTES) <= len(buffer):
            size = int.from_bytes(buffer[position:start])
            if size > FRAME_MAX_BYTES:
                raise msgspec.DecodeError(f"frame too large: {size} bytes, expected at most {FRAME_MAX_BYTES}")
            if start + size > len(buffer):
                break
            position = start + size
            messages.append(self._decode(buffer[start:position]))
        del buffer[:position]  # An incomplete frame stays for the next call.
        return messages
