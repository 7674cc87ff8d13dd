"""The memory that a peer shares with one worker.

It holds the facts that must be readable when the other side has crashed, is frozen or holds the GIL, and therefore
cannot answer a message.

Invariants:
- Each shared field has one writer while its attempt is with the worker.
- If `revoke` succeeds, the attempt never starts. Each side writes its own field before it reads the other side's, so at
  least one of them sees the conflict. `abandon` and `enter` follow the same protocol.
"""

import enum
import mmap
import os
import re
import struct
import threading
import time
from itertools import takewhile
from typing import NamedTuple

from quorate.node.invocation.interruption import RUNTIME_DIRECTORIES
from quorate.node.system.clock import BOOT_CLOCK

SLOTS = 16_384
"""The number of attempts that one worker can hold. Pages that are never used take no memory."""
NO_SLOT = -1
"""Stands for code that belongs to no running attempt, such as a background task."""
ABANDONED = -1
"""Returned by `SharedState.enter` instead of a note."""
NOTES = 4_096
"""The number of threads whose activity can be noted at once. Further threads run without a note."""
CRASH_HEADER = "Fatal Python error: "
_HEARTBEAT, _LEASE, _THREAD_BEAT, _NOTES_USED, _FIRST_SLOT = 0, 1, 2, 3, 4
_REVOKED, _ABANDONED = 1.0, 2.0
_NOTE = struct.Struct("qQQdq")
"""An `Activity`. Its kind is written last, and is 0 while the note is unused."""
_FIRST_NOTE = _FIRST_SLOT + 2 * SLOTS
_NOTE_VALUES = _NOTE.size // 8
_SINCE, _KIND = 3, 4
DUMP_OFFSET = 8 * _FIRST_NOTE + _NOTE.size * NOTES
"""The position from which `faulthandler` appends the stacks of a worker that crashes or whose GIL is held."""
_SIZE_BYTES = DUMP_OFFSET + 4 * 1024 * 1024
_OUTERMOST_FRAMES = (" in call_interruptibly\n", " in await_interruptibly\n", " in _resume\n")
_MEMORY_DIRECTORY = "/dev/shm"


class ActivityKind(enum.IntEnum):
    LOOP = 1
    """An asyncio task, until it next awaits."""
    BODY = 2
    """The body of a workflow, until it next waits."""
    CALL = 3
    """A synchronous handler or step, or a call of `asyncio.to_thread`."""

    @property
    def must_yield(self) -> bool:
        """Whether the code is at fault if it runs for long."""
        return self in (ActivityKind.LOOP, ActivityKind.BODY)


class Activity(NamedTuple):
    """A thread's execution of the application's code."""

    slot: int
    thread: int
    native_id: int
    since: float
    kind: ActivityKind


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
        self._free_notes = list(range(NOTES))[::-1]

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

    def begin(self, slot: int) -> bool:
        """Record that an attempt starts now. Return False if the peer has revoked it."""
        self._values[_FIRST_SLOT + 2 * slot] = time.monotonic()
        return not self._values[_FIRST_SLOT + 2 * slot + 1]

    def enter(self, slot: int, kind: ActivityKind) -> int:
        """Note that the calling thread runs code of an attempt. Return the note, or `ABANDONED` if it must not."""
        try:
            note = self._free_notes.pop()
        except IndexError:
            note = NOTES
        else:
            if note >= self._values[_NOTES_USED]:
                self._values[_NOTES_USED] = max(note + 1, NOTES - len(self._free_notes))
            offset = 8 * _FIRST_NOTE + _NOTE.size * note
            _NOTE.pack_into(
                self._memory, offset, slot, threading.get_ident(), threading.get_native_id(), time.monotonic(), kind
            )
        if self.is_abandoned(slot):
            self.leave(note)
            return ABANDONED
        return note

    def is_abandoned(self, slot: int) -> bool:
        return slot != NO_SLOT and self._values[_FIRST_SLOT + 2 * slot + 1] == _ABANDONED

    def leave(self, note: int) -> None:
        if 0 <= note < NOTES:
            self._values[_FIRST_NOTE + _NOTE_VALUES * note + _KIND] = 0.0
            self._free_notes.append(note)

    def renew(self, activity: Activity) -> None:
        """Record that an activity has made progress, so that its age begins anew."""
        for note, each in self._read_notes().items():
            if each == activity:
                self._values[_FIRST_NOTE + _NOTE_VALUES * note + _SINCE] = time.monotonic()

    def activities(self) -> list[Activity]:
        return list(self._read_notes().values())

    def _read_notes(self) -> dict[int, Activity]:
        start = 8 * _FIRST_NOTE
        notes = _NOTE.iter_unpack(self._memory[start : start + _NOTE.size * min(NOTES, int(self._values[_NOTES_USED]))])
        return {
            note: Activity(slot, thread, native_id, since, ActivityKind(kind))
            for note, (slot, thread, native_id, since, kind) in enumerate(notes)
            if ActivityKind.LOOP <= kind <= ActivityKind.CALL
        }

    def dumped_frames(self, thread: int) -> list[str]:
        """Return the formatted frames of the application in the latest dump of a thread, outermost first."""
        stacks = re.findall(rf"hread 0x0*{thread:x} .*\n((?:  .*\n)*)", self._read_dump())
        frames = stacks[-1].splitlines(keepends=True) if stacks else []
        inside = takewhile(lambda frame: not frame.endswith(_OUTERMOST_FRAMES), frames)
        shown = [frame for frame in inside if not any(directory in frame for directory in RUNTIME_DIRECTORIES)]
        return [frame.replace(" in ", ", in ") for frame in reversed(shown)]

    def crashed_thread(self) -> int | None:
        """Return the thread in which the worker has crashed, or None if it could not record that."""
        crash = self._read_dump().partition(CRASH_HEADER)[2]
        found = re.search(r"Current thread 0x([0-9a-f]+)", crash)
        return None if found is None else int(found[1], 16)

    def _read_dump(self) -> str:
        end = self._memory.find(b"\0", DUMP_OFFSET)
        return self._memory[DUMP_OFFSET : end if end >= 0 else None].decode("utf-8", "replace")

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
        self._values[_FIRST_SLOT + 2 * slot + 1] = _REVOKED
        return not self.started_at(slot)

    def abandon(self, slot: int) -> None:
        """Prevent an attempt from executing any more code. It has stopped if it has no activity afterwards."""
        self._values[_FIRST_SLOT + 2 * slot + 1] = _ABANDONED

    def set_lease(self, valid_until: float) -> None:
        """Publish the time, on the host's boot clock, until which the peer can rely on its lease."""
        self._values[_LEASE] = valid_until

    def has_lease(self) -> bool:
        return self.lease_remaining_s() > 0

    def lease_remaining_s(self) -> float:
        return self._values[_LEASE] - BOOT_CLOCK.monotonic()
