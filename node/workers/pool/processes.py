"""The peer's side of worker processes: it starts them, exchanges messages with them and learns of their exit.

A worker process is either a new interpreter or a fork of the fork server. The fork server begins as a new interpreter
that was started for a worker, and announces its role when it has imported the application.

Invariants:
- All methods run on the event-loop thread and never block.
- The supervisor learns of a process's exit exactly once, after its last message and the end of its descendants.
"""

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections import deque
from collections.abc import Callable
from typing import Protocol, cast

import msgspec
import structlog

from quorate.node.system.build import BUILD
from quorate.node.system.host import child_environment
from quorate.node.workers.pool.worker import Worker, WorkerListener
from quorate.node.workers.process import reaper
from quorate.node.workers.protocol.messages import (
    GREETING_MAX_BYTES,
    GREETING_PREFIX,
    CollectWorker,
    ForkFailed,
    ForkWorker,
    FrameReader,
    FromWorker,
    InitWorker,
    ToWorker,
    WorkerCollected,
    WorkerForked,
    encode_frame,
)
from quorate.node.workers.protocol.shared_state import SharedState, create_memory_file
from quorate.platforms.streams import child_output

SEND_BUFFER_BYTES = 4 * 1024 * 1024
"""A worker receives no further attempts while this much data waits to be sent to it."""
EXIT_POLL_S = 0.005

log = structlog.get_logger("quorate.workers")


class Reaper(Protocol):
    """The process above a worker, with the interface of `subprocess.Popen`."""

    pid: int

    def poll(self) -> int | None: ...

    def send_signal(self, signum: int, /) -> None: ...


Launcher = Callable[[int, int], Reaper]
"""Starts a worker with the descriptors of its socket and its memory file. Raises OSError."""


def spawn_interpreter(directory: str | None, socket_fd: int, memory_fd: int) -> Reaper:
    """Start a new interpreter. Unlike a fork of the peer, it shares no locks, sockets or signal handlers with it."""
    # `-P` keeps the current directory out of `sys.path`, where a file could shadow a module that the worker imports.
    worker = [sys.executable, "-P", "-m", "quorate.node.workers.process.child", str(socket_fd), str(memory_fd)]
    # The direct child is the reaper, which starts the worker and kills its descendants when the worker or peer exits.
    # It needs only the standard library, so `-I -S` makes it skip the environment's settings and the site packages.
    return subprocess.Popen(
        [sys.executable, "-I", "-S", reaper.__file__, str(os.getpid()), *worker],
        cwd=directory,
        stdin=subprocess.DEVNULL,
        stdout=child_output(1),
        stderr=child_output(2),
        pass_fds=(socket_fd, memory_fd),
        env=child_environment(),
        # Ctrl-C and signals to the peer's process group must not reach the subprocesses of handlers.
        start_new_session=True,
    )


class ProcessWorker(Worker, asyncio.Protocol):
    """A worker in a process of its own."""

    is_process = True

    def __init__(self, init: InitWorker, launch: Launcher, listener: WorkerListener) -> None:
        """Start the process. Raises OSError."""
        # The worker gets its own copies of the descriptors, so the peer keeps only its end of the socket.
        with contextlib.ExitStack() as close_always, contextlib.ExitStack() as close_on_error:
            memory_fd = create_memory_file()
            close_always.callback(os.close, memory_fd)
            super().__init__(SharedState(memory_fd), isolated=init.isolated)
            own_end, worker_end = socket.socketpair()
            close_always.enter_context(worker_end)
            close_on_error.enter_context(own_end)
            self._reaper = launch(worker_end.fileno(), memory_fd)
            close_on_error.pop_all()  # The launch has succeeded, so `own_end` stays open.
        self.listener = listener
        """Receives the events. A reload replaces it when the supervisor adopts the process."""
        self._loop = asyncio.get_running_loop()
        self._init = init
        self._socket = own_end
        self._greeting: bytes | None = b""
        """What has arrived of the worker's first line, which names its build. None once that line is accepted."""
        self._reader = FrameReader[FromWorker](msgspec.msgpack.Decoder(FromWorker))
        self._transport: asyncio.Transport | None = None
        self._congested = False
        """Whether the unsent data has reached the limit of `SEND_BUFFER_BYTES`."""
        # This attribute keeps the asyncio task alive, because the event loop holds only a weak reference to it.
        self._connecting = self._loop.create_task(self._loop.create_unix_connection(lambda: self, sock=own_end))

    @property
    def has_room(self) -> bool:
        return not self._congested and super().has_room

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(SEND_BUFFER_BYTES)

    def pause_writing(self) -> None:
        self._congested = True

    def resume_writing(self) -> None:
        self._congested = False
        self.listener.on_messages(self, [])  # This makes the pool assign the attempts that have waited for room.

    def data_received(self, data: bytes) -> None:
        """Read the worker's greeting, and afterwards its messages. Kill a worker that sends an invalid one."""
        if self._greeting is not None:
            self._read_greeting(self._greeting + data)
            return
        try:
            messages = self._reader.feed(data)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            self.kill(f"it sent an invalid message ({error})")
            assert self._transport is not None
            self._transport.abort()
        else:
            self.listener.on_messages(self, messages)

    def _read_greeting(self, received: bytes) -> None:
        """Check the bytes that have arrived so far. Send `InitWorker` only to a worker of the peer's own build.

        The greeting is one line with the build of Quorate that the worker has imported. It differs from the peer's if
        someone has upgraded the package while the peer was running. The two may then disagree about the format of
        messages, so the connection is closed, and the supervisor stops claiming tasks.
        """
        assert self._transport is not None
        self._greeting = received
        # The second test covers a prefix of which only a part has arrived.
        has_prefix = received.startswith(GREETING_PREFIX) or GREETING_PREFIX.startswith(received)
        line, newline, _ = received[:GREETING_MAX_BYTES].partition(b"\n")
        if has_prefix and not newline and len(line) < GREETING_MAX_BYTES:
            return  # The rest of the line has yet to arrive.
        build = line.removeprefix(GREETING_PREFIX).decode(errors="replace") if has_prefix else "an unknown build"
        if build == BUILD:
            self._greeting = None
            self._transport.write(encode_frame(self._init))
            self.listener.on_installation_verified()
            return
        problem = f"this peer runs Quorate {BUILD}, but {build} has been installed over it; restart the peer"
        self.listener.on_installation_faulty(self, problem)
        self._transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 - the exit code says more
        # The reaper (the worker's parent process) also holds the socket open, and exits last. The worker and its
        # descendants have therefore normally exited by now.
        self.retired = True
        self._transport = None
        self._kill()  # This ends any that have not.
        self._await_exit()

    def _await_exit(self) -> None:
        """Poll until the reaper has exited, and then report the worker's exit.

        The *reaper* is the worker's parent process. It exits only when it has killed everything that the worker
        started, so no code of the worker's attempts runs after this report. The shared memory is closed last, because
        the listener reads from it which attempts were executing.
        """
        code = self._reaper.poll()
        if code is None:
            self._loop.call_later(EXIT_POLL_S, self._await_exit)
            return
        if code < 0:
            # The reaper itself was killed, so the worker's children may remain.
            with contextlib.suppress(OSError):
                os.killpg(self._reaper.pid, signal.SIGKILL)
        description = f"was killed because {self.kill_reason}" if self.kill_reason else _describe_exit(code)
        if self._has_failed_to_import(code):
            advice = "see its output in the peer's log, repair the installation and restart the peer"
            problem = f"the worker process {description} before it had imported Quorate; {advice}"
            self.listener.on_installation_faulty(self, problem)
        self.listener.on_exit(self, description)
        self.state.close()

    def _has_failed_to_import(self, exit_code: int) -> bool:
        """Return whether a new interpreter has exited by itself before its greeting, as after an `ImportError`."""
        is_new_interpreter = not isinstance(self._reaper, ForkedReaper)
        has_greeted = self._greeting is None  # This buffer becomes None when the peer accepts the greeting.
        was_killed = bool(self.kill_reason) or not 0 <= exit_code < reaper.SIGNAL_EXIT_BASE
        return is_new_interpreter and not has_greeted and not was_killed

    def _transmit(self, messages: list[ToWorker]) -> None:
        self.write(b"".join([encode_frame(message) for message in messages]))

    def write(self, frames: bytes) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(frames)

    def write_descriptors(self, frame: bytes, descriptors: list[int]) -> None:
        """Send file descriptors with a short frame, which a transport cannot do. Raises OSError."""
        socket.send_fds(self._socket, [frame], descriptors)

    def _kill(self) -> None:
        self._reaper.send_signal(reaper.KILL_SIGNAL)
        self._reaper.send_signal(signal.SIGCONT)  # A stopped reaper could not act on the first signal.


class ForkedReaper:
    """Implements `Reaper` for a child of the fork server. `pid` is 0 until the server has reported the fork."""

    def __init__(self, server: ProcessWorker) -> None:
        self.pid = 0
        self.exit_code: int | None = None
        self.is_collect_pending = False
        """Whether the server has yet to answer a request for the exit code (`CollectWorker`)."""
        self._server = server
        self._pending_signals: set[int] = set()
        """The signals to send as soon as `pid` is known."""

    def on_forked(self, pid: int) -> None:
        """Record the process ID, and send the signals that have waited for it."""
        self.pid = pid
        for signum in self._pending_signals:
            self.send_signal(signum)

    def poll(self) -> int | None:
        """Return the exit code if it is known. Otherwise ask the server, whose answer a later call returns."""
        if self.pid and self.exit_code is None and not self.is_collect_pending:
            self.is_collect_pending = True
            self._server.write(encode_frame(CollectWorker(self.pid)))
        return self.exit_code

    def send_signal(self, signum: int, /) -> None:
        """Signal the reaper (the worker's parent process), or keep the signal until the server has reported the fork.

        The signal is dropped if the server has collected the process or may be doing so, because its ID may be reused.
        """
        if not self.pid:
            self._pending_signals.add(signum)
        elif self.exit_code is None and not self.is_collect_pending:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, signum)


class ForkServer:
    """The peer's handle on the fork server."""

    def __init__(self, process: ProcessWorker) -> None:
        self.process = process
        self._requested: deque[ForkedReaper] = deque()
        """The forks that the server has not answered, in the order in which it will."""
        self._forked: dict[int, ForkedReaper] = {}

    @property
    def has_pending_forks(self) -> bool:
        """Whether the server has yet to answer a request for a fork."""
        return bool(self._requested)

    def fork(self, socket_fd: int, memory_fd: int) -> Reaper:
        """Implement `Launcher`."""
        self.process.write_descriptors(encode_frame(ForkWorker()), [socket_fd, memory_fd])
        self._requested.append(ForkedReaper(self.process))
        return self._requested[-1]

    def on_message(self, message: FromWorker) -> None:
        """Store the server's answer in the `ForkedReaper` that represents the worker process in question.

        The server answers two requests: to fork a worker, and to *collect* a worker's exit code. It answers forks in
        the order of the requests. A failed fork is reported as a process that has exited with code 1.
        """
        match message:
            case WorkerForked(pid):
                self._forked[pid] = self._requested.popleft()
                self._forked[pid].on_forked(pid)
            case ForkFailed(problem):
                log.error("fork_failed", problem=problem)
                self._requested.popleft().exit_code = 1
            case WorkerCollected(pid, None):  # The process has not exited yet.
                self._forked[pid].is_collect_pending = False
            case WorkerCollected(pid, exit_code):
                self._forked.pop(pid).exit_code = exit_code

    def on_exit(self) -> None:
        """Record that the server's reaper has killed all workers."""
        for child in (*self._requested, *self._forked.values()):
            child.exit_code = reaper.SIGNAL_EXIT_BASE + signal.SIGKILL


def _describe_exit(code: int) -> str:
    """Describe how a worker has ended, given the exit code of its reaper.

    The reaper is the worker's parent process, and normally passes on the worker's exit code. If a signal has killed the
    worker, the code is `SIGNAL_EXIT_BASE` (128) plus the signal's number, such as 137 for SIGKILL. If a signal has
    killed the reaper itself, the code is the negated number, such as -9.
    """
    signum = -code if code < 0 else code - reaper.SIGNAL_EXIT_BASE
    if 0 < signum <= signal.SIGSYS:  # On Linux, this is the last standard signal. Most later ones have no name.
        return f"was killed by {signal.Signals(signum).name}"
    return f"ended with exit code {code}"
