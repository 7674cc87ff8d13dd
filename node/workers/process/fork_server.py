"""The fork server, which has imported the application and forks a worker whenever the peer asks for one.

    peer -> reaper -> fork server -> reaper -> worker
                                  -> reaper -> worker

Invariants:
- The server runs no start hook and no attempt, and has only one thread.
- It collects a child only when the peer asks, so the peer never signals a process ID that has been reused.
- When it ends, its own reaper kills all workers and their descendants.
"""

import atexit
import contextlib
import gc
import os
import signal
import socket
import sys
from collections.abc import Iterator

import msgspec

from quorate.node.workers.process import reaper
from quorate.node.workers.protocol.messages import (
    CollectWorker,
    ForkFailed,
    ForkServerReady,
    ForkWorker,
    FrameReader,
    FromWorker,
    StopWorker,
    ToForkServer,
    WorkerCollected,
    WorkerForked,
    encode_frame,
)

READ_BYTES = 4_096
EXIT_FUNCTIONS = {"quorate.client.runner": "release_at_exit", "sentry_sdk": "flush", "logging": "shutdown"}
"""The function of each module that a forked worker calls when it exits, if the module has been imported."""


def serve_forks(peer: socket.socket) -> tuple[int, int]:
    """Answer the peer until it stops the server. Return only in a new worker, with its socket and its memory file."""
    gc.freeze()  # A collection in a worker would otherwise write to every inherited object, and thus copy its page.
    _flush_streams()
    _send(peer, ForkServerReady())
    for request, descriptors in _read_requests(peer):
        match request:
            case ForkWorker():
                try:
                    child = _fork_worker()
                except OSError as error:
                    _send(peer, ForkFailed(str(error)))
                else:
                    if child == 0:  # This process is the new worker.
                        return descriptors[0], descriptors[1]
                    _send(peer, WorkerForked(child))
                for descriptor in descriptors:  # Only the worker needs them.
                    os.close(descriptor)
            case CollectWorker(pid):  # The peer asks for the exit code, which only the parent process can read.
                exited_pid, status = os.waitpid(pid, os.WNOHANG)
                exit_code = os.waitstatus_to_exitcode(status) if exited_pid else None
                _send(peer, WorkerCollected(pid, exit_code))
            case StopWorker():
                break
    raise SystemExit


def _read_requests(peer: socket.socket) -> Iterator[tuple[ToForkServer, list[int]]]:
    """Yield each request of the peer with the file descriptors that arrived in the same read.

    Only a `ForkWorker` has descriptors: the new worker's socket and its memory file. The kernel ends a read after a
    message with descriptors, so one read never has those of two workers. Other requests must ignore the list.
    """
    reader = FrameReader[ToForkServer](msgspec.msgpack.Decoder(ToForkServer))
    while True:
        data, descriptors, _, _ = socket.recv_fds(peer, READ_BYTES, 2)
        if not data:
            return
        for request in reader.feed(data):
            yield request, descriptors


def _send(peer: socket.socket, message: FromWorker) -> None:
    peer.sendall(encode_frame(message))


def _fork_worker() -> int:
    """Fork a reaper, which forks the worker. Return the reaper's process ID in the server, and 0 in the worker."""
    server = os.getpid()
    # A signal that the peer sends right after the fork must wait until the reaper can receive it.
    mask = signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals())
    try:
        child = os.fork()
        if child == 0:
            _become_reaper(server)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return child


def _become_reaper(server: int) -> None:
    """Turn this child of the server into a reaper, and fork the worker from it. Return only in the worker.

    The reaper waits for the worker, kills whatever the worker has left running, and exits. If it cannot fork, it exits
    with the error number, which the peer sees as a worker that has ended during startup. `server` is the process ID of
    the fork server, whose exit the reaper also watches for.
    """
    os.setsid()  # A handler that signals its process group must not reach the other workers.
    reaper.adopt_descendants()
    try:
        worker = os.fork()
    except OSError as error:
        os._exit(error.errno or 1)
    if worker != 0:
        os._exit(reaper.supervise(worker, server))
    atexit.register(_exit_worker)  # This keeps the worker from running the server's `atexit` handlers.


def _exit_worker() -> None:
    """End a forked worker without running the `atexit` handlers that it has inherited from the fork server.

    `atexit` runs handlers in reverse order of registration, so this one follows the worker's own and precedes the
    inherited ones. An inherited handler that removes a temporary directory would take it away from all other workers.
    The cleanup that each worker does need is in `EXIT_FUNCTIONS`.
    """
    for module, function in EXIT_FUNCTIONS.items():
        with contextlib.suppress(Exception):
            getattr(sys.modules[module], function)()
    _flush_streams()
    os._exit(0)


def _flush_streams() -> None:
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(AttributeError, OSError, ValueError):  # The application may have closed it.
            stream.flush()
