"""Protect a process from standard streams that are closed, or whose reader has stalled or gone away.

Output for a pipe, socket or terminal passes through a bounded buffer, which a background thread writes out. Output for
a regular file is written directly, because no other process can hold it up.

Invariants:
- A reader that keeps up loses nothing, including the output just before the process exits.
- If the reader does not keep up, the oldest lines are dropped and counted. No write fails.
"""

import atexit
import contextlib
import functools
import io
import os
import select
import stat
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

from quorate.platforms import register_at_fork

BUFFER_BYTES = 8 * 1024 * 1024
WAIT_ABOVE_BYTES = BUFFER_BYTES // 2
"""Above this size, a writer that may wait is slowed to the reader's pace. The rest is for writers that may not."""
CHUNK_BYTES = 64 * 1024
STALL_S = 0.5
"""A reader has stalled if it takes longer than this for four chunks. Writers then stop waiting until it recovers."""
BATCH_S = 0.005
"""The pause after a small read from child processes. Without it, every line would compete for the GIL."""
UNFINISHED_LINE_MS = 200
EXIT_STALL_S = 2.0
"""At exit, the remaining output is abandoned when a write has been blocked for this long."""
EXIT_TIMEOUT_S = 5.0

_NAMES = ("stdin", "stdout", "stderr")


class OutputRelay:
    """Buffers the output for one destination. All methods are thread-safe."""

    def __init__(self, descriptor: int) -> None:
        self.dropped_lines = 0
        self.on_resumed: Callable[[int], None] = self._write_notice
        """Called with the number of lines that were dropped, when the reader has caught up."""
        self._descriptor = os.dup(descriptor)
        self._buffer = bytearray()
        self._changed = threading.Condition()
        self._reported_lines = 0
        self._is_stalled = False
        self._writing_since: float | None = None
        self._child_pipe: tuple[int, threading.Thread] | None = None
        threading.Thread(target=self._write_chunks, name="output-writer", daemon=True).start()

    def write(self, data: bytes, *, may_wait: bool) -> None:
        """Queue output. With `may_wait`, the call can take up to `STALL_S`."""
        with self._changed:
            buffer = self._buffer
            if may_wait and not self._is_stalled and len(buffer) > WAIT_ABOVE_BYTES:
                target = len(buffer) - 4 * CHUNK_BYTES
                self._is_stalled = not self._changed.wait_for(lambda: len(buffer) <= target, STALL_S)
            buffer += data
            if (excess := len(buffer) - BUFFER_BYTES) > 0:
                end = buffer.find(b"\n", excess - 1, excess + CHUNK_BYTES) + 1 or excess
                self.dropped_lines += buffer.count(b"\n", 0, end) or 1
                del buffer[:end]
            self._changed.notify_all()

    def child_descriptor(self) -> int:
        """Return the descriptor to which child processes write their output."""
        with self._changed:
            if self._child_pipe is None:
                read_end, write_end = os.pipe()
                reader = threading.Thread(target=self._read_lines, args=(read_end,), name="output-reader", daemon=True)
                reader.start()
                self._child_pipe = write_end, reader
            return self._child_pipe[0]

    def drain(self, deadline: float) -> None:
        """Wait until all output has been written, the reader has stalled or the monotonic `deadline` has passed."""
        pipe = self._child_pipe
        self._child_pipe = None
        if pipe is not None:
            os.close(pipe[0])
            pipe[1].join(2 * STALL_S)
        with self._changed:
            while self._buffer or self._writing_since is not None:
                now = time.monotonic()
                remaining_s = min(deadline, (self._writing_since or now) + EXIT_STALL_S) - now
                if remaining_s <= 0:
                    return
                self._changed.wait(remaining_s)

    def _read_lines(self, descriptor: int) -> None:
        """Queue whole lines where possible, so that this process's own lines do not land inside them."""
        poller = select.poll()
        rest = b""
        poller.register(descriptor, select.POLLIN)
        while data := os.read(descriptor, CHUNK_BYTES):
            text = rest + data
            end = text.rfind(b"\n") + 1
            self.write(text[:end], may_wait=True)
            rest = text[end:]
            if rest and (len(rest) > 16 * CHUNK_BYTES or not poller.poll(UNFINISHED_LINE_MS)):
                self.write(rest, may_wait=True)
                rest = b""
            elif len(data) < CHUNK_BYTES // 4:
                time.sleep(BATCH_S)
        self.write(rest, may_wait=False)
        os.close(descriptor)

    def _write_chunks(self) -> None:
        buffer = self._buffer
        while True:
            with self._changed:
                self._writing_since = None
                self._changed.notify_all()
                self._changed.wait_for(lambda: buffer)
                chunk = bytes(buffer[: buffer.rfind(b"\n", 0, CHUNK_BYTES) + 1 or CHUNK_BYTES])
                del buffer[: len(chunk)]
                self._writing_since = time.monotonic()
            unwritten = self._write_blocking(chunk)
            with self._changed:
                self.dropped_lines += unwritten.count(b"\n")
                if unwritten or len(buffer) > WAIT_ABOVE_BYTES // 2:
                    continue
                self._is_stalled = False
                count = self.dropped_lines - self._reported_lines
                self._reported_lines = self.dropped_lines
            if count:
                self.on_resumed(count)

    def _write_blocking(self, chunk: bytes) -> bytes:
        """Write a chunk, and return the part that an error prevented from being written."""
        while chunk:
            try:
                chunk = chunk[os.write(self._descriptor, chunk) :]
            except BlockingIOError:  # Another process has made the shared file description non-blocking.
                time.sleep(BATCH_S)
            except OSError:
                break
        return chunk

    def _write_notice(self, count: int) -> None:
        self.write(f"Quorate dropped {count:,} lines, because its output was not read.\n".encode(), may_wait=False)


class _RelayedFile(io.FileIO):
    """A standard stream whose writes go to a relay. Its descriptor is the original one, which crash reports need."""

    def __init__(self, descriptor: int, relay: OutputRelay, *, may_wait: bool) -> None:
        super().__init__(descriptor, "w", closefd=False)
        self._write = functools.partial(relay.write, may_wait=may_wait)

    def write(self, data: Any, /) -> int:
        self._write(bytes(data))
        return len(data)


_relays: dict[tuple[int, int], OutputRelay] = {}
"""The relays by device and inode. Streams that have the same destination share one, which keeps their order."""
_relays_lock = threading.Lock()


def open_closed_streams() -> None:
    """Open each closed standard stream on the null device.

    Otherwise a later file, such as the write-ahead log, would get the stream's descriptor and receive stray output.
    """
    for descriptor, name in enumerate(_NAMES):
        try:
            os.fstat(descriptor)
        except OSError:
            os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)  # The lowest free descriptor is used.
            if getattr(sys, name) is None:
                stream = open(descriptor, "w" if descriptor else "r", encoding="utf-8", errors="replace", closefd=False)  # noqa: SIM115
                setattr(sys, name, stream)
                setattr(sys, f"__{name}__", stream)


def relay_standard_streams(*, may_wait: bool) -> list[OutputRelay]:
    """Pass `sys.stdout` and `sys.stderr` through relays where necessary, and return those. See `OutputRelay.write`."""
    for descriptor in (1, 2):
        stream = getattr(sys, _NAMES[descriptor])
        if stream is getattr(sys, f"__{_NAMES[descriptor]}__") and (relay := _find_relay(descriptor)) is not None:
            file = _RelayedFile(descriptor, relay, may_wait=may_wait)
            setattr(sys, _NAMES[descriptor], io.TextIOWrapper(file, stream.encoding, "backslashreplace", None, True))
    return list(_relays.values())


def child_output(descriptor: int) -> int | None:
    """Return what a child process should use in place of standard output (1) or error (2), or None to inherit it."""
    relay = _find_relay(descriptor)
    return None if relay is None else relay.child_descriptor()


def count_dropped_lines() -> int:
    return sum([relay.dropped_lines for relay in list(_relays.values())])


def _find_relay(descriptor: int) -> OutputRelay | None:
    with _relays_lock, contextlib.suppress(OSError):
        state = os.fstat(descriptor)
        if not os.get_inheritable(descriptor):
            return None  # The stream was closed, and an unrelated file or socket has taken its descriptor.
        if stat.S_ISFIFO(state.st_mode) or stat.S_ISSOCK(state.st_mode) or os.isatty(descriptor):
            if not _relays:
                atexit.register(_drain_relays)
                register_at_fork(after_in_child=_relays.clear)  # A child does not inherit their threads.
            if (key := (state.st_dev, state.st_ino)) not in _relays:
                _relays[key] = OutputRelay(descriptor)
            return _relays[key]
    return None


def _drain_relays() -> None:
    deadline = time.monotonic() + EXIT_TIMEOUT_S
    with contextlib.suppress(KeyboardInterrupt):
        for relay in list(_relays.values()):
            relay.drain(deadline)
