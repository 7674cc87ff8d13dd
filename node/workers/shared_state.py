"""Memory that a peer and one worker share.

It holds the facts that must be readable when the other side has crashed, is frozen or holds the GIL, and therefore
cannot answer a message.

Invariants:
- Each field has one writer while its attempt is with the worker.
- If `revoke` succeeds, the attempt never starts. Each side writes its own field before it reads the other side's, so
  at least one of them sees the conflict.
"""

import mmap
import os
import re
import threading
import time

from quorate.node.system.clock import BOOT_CLOCK

SLOTS = 16_384
"""The number of attempts that one worker can hold. Pages that are never used take no memory."""
_HEARTBEAT, _LEASE, _THREAD_BEAT, _FIRST_SLOT = 0, 1, 2, 3
_FIRST_THREAD = _FIRST_SLOT + 2 * SLOTS
DUMP_OFFSET = 8 * (_FIRST_THREAD + SLOTS)
"""The position at which `faulthandler` writes the stacks of a worker in which a handler holds the GIL."""
_SIZE_BYTES = DUMP_OFFSET + 256 * 1024
_MEMORY_DIRECTORY = "/dev/shm"


def create_memory_file() -> int:
    """Return the descriptor of a new anonymous file for a `SharedState`."""
    if hasattr(os, "memfd_create"):
        fd = os.memfd_create("quorate-worker")
    else:
        # macOS, and interpreters that were built against an old glibc, such as those of conda, lack memfd_create.
        import tempfile

        directory = _MEMORY_DIRECTORY if os.access(_MEMORY_DIRECTORY, os.W_OK) else None
        with tempfile.TemporaryFile(prefix="quorate-worker-", dir=directory) as file:
            fd = os.dup(file.fileno())
    os.ftruncate(fd, _SIZE_BYTES)
    return fd


class SharedState:
    def __init__(self, fd: int = -1) -> None:
        """Map a file from `create_memory_file`, or anonymous memory for a worker in this process."""
        self._memory = mmap.mmap(fd, _SIZE_BYTES)
        self._values = memoryview(self._memory).cast("d")

    def close(self) -> None:
        """Release the memory and its descriptor, which would otherwise stay open until a full garbage collection."""
        self._values.release()
        self._memory.close()

    # --- Written by the worker ---

    def beat(self) -> None:
        self._values[_HEARTBEAT] += 1

    @property
    def heartbeats(self) -> float:
        return self._values[_HEARTBEAT]

    def beat_from_thread(self) -> None:
        """Show that threads can run. Unlike `beat`, this continues while the event loop is blocked."""
        self._values[_THREAD_BEAT] = time.monotonic()

    @property
    def thread_beat_at(self) -> float:
        return self._values[_THREAD_BEAT]

    def dumped_frames(self, slot: int) -> list[str]:
        """Return the formatted frames of an attempt's handler in the dump of `faulthandler`, outermost first."""
        dump = self._memory[DUMP_OFFSET:].rstrip(b"\0").decode("utf-8", "replace")
        thread = int(self._values[_FIRST_THREAD + slot])
        found = re.search(rf"hread 0x0*{thread:x} .*\n((?:  .*\n)+?).* in (?:call|await)_interruptibly\n", dump)
        return [] if found is None else found[1].replace(" in ", ", in ").splitlines(keepends=True)[::-1]

    def begin(self, slot: int) -> bool:
        """Record that an attempt starts now. Return False if the peer has revoked it."""
        self._values[_FIRST_SLOT + 2 * slot] = time.monotonic()
        self._values[_FIRST_THREAD + slot] = threading.get_ident()
        return not self._values[_FIRST_SLOT + 2 * slot + 1]

    def started_at(self, slot: int) -> float:
        """Return the monotonic time at which an attempt started, or 0 if it has not started."""
        return self._values[_FIRST_SLOT + 2 * slot]

    # --- Written by the peer ---

    def reset(self, slot: int) -> None:
        self._values[_FIRST_SLOT + 2 * slot] = self._values[_FIRST_SLOT + 2 * slot + 1] = 0.0

    def revoke(self, slot: int) -> bool:
        """Prevent an attempt from starting. Return False if it may have started."""
        if self.started_at(slot):
            return False
        self._values[_FIRST_SLOT + 2 * slot + 1] = 1.0
        return not self.started_at(slot)

    def set_lease(self, valid_until: float) -> None:
        """Publish the time, on the host's boot clock, until which the peer can rely on its lease."""
        self._values[_LEASE] = valid_until

    def lease_remaining_s(self) -> float:
        return self._values[_LEASE] - BOOT_CLOCK.monotonic()
