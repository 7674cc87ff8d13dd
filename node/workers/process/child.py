"""The entry point of a new interpreter, which imports the application and becomes a worker or the fork server.

Usage: python -P -m quorate.node.workers.process.child SOCKET_FD MEMORY_FD

Invariants:
- This command line, that of the reaper and the greeting never change, because a running peer starts its workers from
  whichever release is installed at that time.
- SIGTERM, SIGINT and SIGHUP do not interrupt handlers. The peer decides when the worker stops.
- A process that a handler forks or starts inherits neither the connection to the peer nor these signal handlers.
"""

import contextlib
import faulthandler
import gc
import io
import os
import signal
import socket
import sys
import threading
import traceback
from pathlib import Path
from types import FrameType

import msgspec

if __name__ == "__main__":
    gc.disable()  # The following imports create little garbage. `main` enables the collector again.

from quorate.connections.callers import EMBEDDED_PEERS, EmbeddedPeer

# Submitting a child needs these modules. If they were imported only then, they could come from another installation.
from quorate.node.admission import decode, ready_made, tasks  # noqa: F401
from quorate.node.handlers.registry import HandlerManifest, HandlerModuleError, HandlerRegistry
from quorate.node.invocation.output import capture_log_records, capture_printed_lines, install_record_factory
from quorate.node.system.fork_safety import ForkGuard
from quorate.node.system.log_files import coordinate_log_rotation
from quorate.node.system.logs import configure_worker_logging
from quorate.node.system.server_ports import share_server_ports
from quorate.node.system.tuning import start_heap_trimmer
from quorate.node.workers.process.attempts import WorkerMode
from quorate.node.workers.process.attribution import record_crashes
from quorate.node.workers.process.fork_server import serve_forks
from quorate.node.workers.process.import_log import IMPORT_LOG_VARIABLE, ImportLog
from quorate.node.workers.process.reaper import PR_SET_PDEATHSIG, STOP_SIGNALS, prctl
from quorate.node.workers.process.runner import AttemptRunner
from quorate.node.workers.protocol.messages import (
    GREETING_PREFIX,
    ForkUnsafe,
    FrameReader,
    FromWorker,
    InitWorker,
    ToWorker,
    WorkerFailed,
    WorkerReady,
    WorkerStarting,
    encode_frame,
)
from quorate.node.workers.protocol.shared_state import DUMP_OFFSET, SharedState
from quorate.platforms.streams import open_closed_streams

READ_BYTES = 64 * 1024
OOM_SCORE_ADJUSTMENT = 1_000
"""Makes the kernel kill a worker rather than the peer or the fork server when memory runs out."""


class PeerConnection:
    """The socket to the peer. The process exits when it closes."""

    def __init__(self, fd: int) -> None:
        self.socket = socket.socket(fileno=fd)
        self.socket.set_inheritable(False)
        # A forked child must not share the connection. The lambda looks the socket up late, as `reopen` replaces it.
        os.register_at_fork(after_in_child=lambda: self.socket.close())  # noqa: PLW0108 - see above
        self._frames: list[bytes] = []
        """Messages that wait to be sent. There is about one for each attempt that the worker holds."""
        self.reopen()  # This first call creates `_write_lock` and `_has_batch`.

    def reopen(self) -> None:
        """Create the socket object and the locks again, in case a handler module has patched them, as gevent does."""
        self.socket = socket.socket(fileno=self.socket.detach())
        self.socket.settimeout(None)
        self._write_lock = threading.Lock()
        self._has_batch = threading.Event()

    def read_init(self) -> InitWorker:
        """Greet the peer and read its first message. It sends no other message until the worker is ready."""
        # `BUILD` identifies the installed code, and is computed on import. That comes after all other imports, so that
        # the peer also notices an upgrade that was installed while they ran.
        from quorate.node.system.build import BUILD

        self._frames.append(GREETING_PREFIX + BUILD.encode() + b"\n")
        self._flush()
        reader = FrameReader(msgspec.msgpack.Decoder(InitWorker))
        messages: list[InitWorker] = []
        while not messages:
            messages = reader.feed(self._read())
        return messages[0]

    def report_step(self, step: str) -> None:
        self.send(WorkerStarting(os.getpid(), step), batch=False)

    def start_threads(self, runner: AttemptRunner) -> None:
        threading.Thread(target=self._deliver, args=(runner,), name="quorate-reader", daemon=True).start()
        threading.Thread(target=self._write_batches, name="quorate-writer", daemon=True).start()

    def send(self, message: FromWorker, *, batch: bool) -> None:
        """Send a message now, which may block. With `batch`, leave that to the writer thread."""
        self._frames.append(encode_frame(message))
        if not batch:
            self._flush()
        elif not self._has_batch.is_set():
            # The writer thread gets the GIL when the handlers pause, so it sends a burst of outcomes together.
            self._has_batch.set()

    def _deliver(self, runner: AttemptRunner) -> None:
        """Pass the peer's messages to the runner, until the process exits."""
        reader = FrameReader[ToWorker](msgspec.msgpack.Decoder(ToWorker))
        try:
            while True:
                for message in reader.feed(self._read()):
                    runner.receive(message)
        except Exception:  # noqa: BLE001 - the peer replaces a worker that can no longer receive attempts
            traceback.print_exc()
            os._exit(1)

    def _read(self) -> bytes:
        """Return the next bytes from the peer, or exit if it has closed the connection."""
        with contextlib.suppress(OSError):
            if data := self.socket.recv(READ_BYTES):
                return data
        os._exit(1)

    def _write_batches(self) -> None:
        while self._has_batch.wait():
            self._has_batch.clear()
            self._flush()

    def _flush(self) -> None:
        """Write the waiting frames, or exit if the peer has closed the connection."""
        with self._write_lock:
            frames = self._frames[:]
            del self._frames[: len(frames)]  # `send` takes no lock, and may have appended a frame since the copy.
            try:
                self.socket.sendall(b"".join(frames))
            except OSError:
                os._exit(1)


class StopSignals:
    """Handles the signals to stop in the worker, and restores their default behavior in forked children."""

    def __init__(self) -> None:
        self.received = False
        """Whether a stop signal has arrived. The worker keeps running, and only reports this with each outcome."""
        self._saved = threading.local()
        """The signal mask of each thread that is forking."""
        # `multiprocessing.Pool` may terminate a child that still has the worker's signal handlers, which would swallow
        # the signal. Blocking it during the fork keeps it pending until the child has restored the defaults.
        os.register_at_fork(before=self._block, after_in_parent=self._unblock, after_in_child=self._restore_defaults)

    def install(self) -> None:
        for signum in STOP_SIGNALS:
            signal.signal(signum, self._handle)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)  # The reaper starts a worker with them blocked.

    def _handle(self, _signum: int, _frame: FrameType | None) -> None:
        self.received = True

    def _block(self) -> None:
        self._saved.mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)

    def _unblock(self) -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, self._saved.mask)

    def _restore_defaults(self) -> None:
        for signum in STOP_SIGNALS:
            if signal.getsignal(signum) == self._handle:
                signal.signal(signum, signal.default_int_handler if signum == signal.SIGINT else signal.SIG_DFL)
        self._unblock()


def main(socket_fd: int, memory_fd: int) -> None:
    """Import the application, become the fork server if that is possible, and then run as a worker.

    The fork server stays inside `serve_forks`, which returns only in each worker that it forks. Such a worker has a
    socket and a memory file of its own, so it greets the peer and reads an `InitWorker` again. If forking is disabled
    or unsafe, this process becomes the worker itself.
    """
    _prepare_process()
    connection = PeerConnection(socket_fd)
    os.set_inheritable(memory_fd, False)
    init = connection.read_init()
    _prepare_imports(init)
    stop_signals = StopSignals()
    stop_signals.install()
    install_record_factory()
    capture_log_records()
    guard = ForkGuard() if init.may_fork else None
    registry = HandlerRegistry()
    try:
        with share_server_ports():
            registry.load_sources(init.sources, connection.report_step)
        manifest = registry.manifest()
    except (HandlerModuleError, ValueError) as error:
        connection.send(WorkerFailed(str(error)), batch=False)
        return
    connection.reopen()  # The application may have patched `socket` and `threading`, as gevent does.
    stop_signals.install()  # An imported library may have replaced the signal handlers.
    coordinate_log_rotation()
    if guard is not None and (obstacle := guard.prepare()):
        connection.send(ForkUnsafe(obstacle), batch=False)
    elif guard is not None:
        os.close(memory_fd)  # The server needs no shared memory, and each worker receives its own.
        socket_fd, memory_fd = serve_forks(connection.socket)
        # The rest of this function runs in each forked worker.
        prctl(PR_SET_PDEATHSIG, signal.SIGKILL)  # A fork does not inherit this setting.
        stop_signals.received = False  # A signal that the server has received does not concern this worker.
        stop_signals.install()
        guard.reset_after_fork()
        connection = PeerConnection(socket_fd)
        os.set_inheritable(memory_fd, False)
        init = connection.read_init()
    _run_worker(init, registry, manifest, connection, memory_fd, stop_signals)


def _prepare_process() -> None:
    """Tie this process to its parent (see `reaper`), and set up garbage collection, output and crash tracebacks."""
    prctl(PR_SET_PDEATHSIG, signal.SIGKILL)  # The process must not outlive its reaper.
    gc.freeze()  # Later collections need not visit Quorate's own modules.
    gc.enable()  # The top of this module has disabled the collector for the imports.
    open_closed_streams()
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)  # Buffered lines would be lost if the worker is killed.
    faulthandler.enable(sys.stderr.fileno(), all_threads=False)


def _prepare_imports(init: InitWorker) -> None:
    """Give the application's modules the peer's import path, no command-line arguments and a default client.

    Under `quorate dev`, also start to record the imports, so that it knows which file changes require a reload.
    """
    sys.path[:] = init.import_path
    del sys.argv[1:]
    # The default client finds the worker's peer in this list. None means that the peer has no loop in this process.
    EMBEDDED_PEERS.append(EmbeddedPeer(None, init.settings.endpoints, init.settings.ca))
    if import_log := os.environ.pop(IMPORT_LOG_VARIABLE, None):
        ImportLog(Path(import_log)).start_recording()


def _run_worker(
    init: InitWorker,
    registry: HandlerRegistry,
    manifest: HandlerManifest,
    connection: PeerConnection,
    memory_fd: int,
    stop_signals: StopSignals,
) -> None:
    """Run the start hooks, then the attempts until the peer stops the worker, and then the stop hooks."""
    # If memory runs out, Linux should kill this worker rather than the peer or the fork server.
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text(str(OOM_SCORE_ADJUSTMENT), "ascii")
    state = SharedState(memory_fd)
    # On SIGWINCH, which the peer sends, the stacks are dumped to the shared memory even while the GIL is held.
    os.lseek(memory_fd, DUMP_OFFSET, os.SEEK_SET)
    faulthandler.register(signal.SIGWINCH, memory_fd, all_threads=True)
    try:
        mode = WorkerMode(has_own_process=True, isolated=init.isolated, may_interrupt=True)
        runner = AttemptRunner(registry, init.settings, state, connection.send, mode, lambda: stop_signals.received)
        # Logging is configured before and after the start hooks, because the application may change it in one.
        configure_worker_logging(init.settings.logging)
        with share_server_ports():
            runner.start()  # This runs the start hooks.
        # The runner must be able to tell the threads that handlers start from those that already exist.
        runner.startup_threads = frozenset(threading.enumerate())
        formatter = configure_worker_logging(init.settings.logging)
        capture_printed_lines(formatter)
    except (HandlerModuleError, ValueError) as error:
        connection.send(WorkerFailed(str(error)), batch=False)
        return
    stop_signals.install()  # A start hook may have replaced the signal handlers.
    if init.isolated:
        # An isolated worker runs synchronous handlers on its main thread, where a signal also ends a blocking call.
        signal.signal(signal.SIGURG, lambda _signum, frame: runner.stopper.on_interrupt_signal(frame))
    record_crashes(memory_fd)  # From here on, the stacks of a crash go to the peer instead of standard error.
    connection.start_threads(runner)
    start_heap_trimmer()
    connection.send(WorkerReady(os.getpid(), manifest), batch=False)
    runner.serve()


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]))
