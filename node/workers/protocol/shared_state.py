"""The memory that a peer shares with one worker.

It holds the facts that must be readable when the other side has crashed, is frozen or holds the GIL, and therefore
cannot answer a message. It has four parts, in this order:

1. The heartbeats, the end of the lease and the size of the activity table.
2. Two values for each *slot*, which is the place of one attempt: its start time, and the peer's mark.
3. The table of *activities*, with an entry for each thread that is executing the application's code.
4. The stacks that `faulthandler` has dumped.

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
"""Returned by `SharedState.enter` instead of an activity's ID."""
MAX_ACTIVITIES = 4_096
"""The number of threads whose activity can be recorded at once. Further threads run without an entry."""
CRASH_HEADER = "Fatal Python error: "

# All positions except offsets count values of eight bytes.
_VALUE_BYTES = 8
_HEARTBEAT = 0
_LEASE = 1
_THREAD_BEAT = 2
_TABLE_SIZE = 3
_FIRST_START = 4
_FIRST_MARK = 5
_SLOT_VALUES = 2

# The marks that the peer can give to a slot.
_REVOKED = 1.0
_ABANDONED = 2.0

_ENTRY = struct.Struct("qQQdq")
"""An `Activity`. Its kind is written last, and is 0 while the entry is unused."""
_ENTRY_VALUES = _ENTRY.size // _VALUE_BYTES
_FIRST_ENTRY = _FIRST_START + _SLOT_VALUES * SLOTS
_FIRST_SINCE = _FIRST_ENTRY + 3
_FIRST_KIND = _FIRST_ENTRY + 4
_TABLE_OFFSET = _VALUE_BYTES * _FIRST_ENTRY

DUMP_OFFSET = _TABLE_OFFSET + _ENTRY.size * MAX_ACTIVITIES
"""The position from which `faulthandler` appends the stacks of a worker that crashes or whose GIL is held."""
_SIZE_BYTES = DUMP_OFFSET + 4 * 1024 * 1024
_OUTERMOST_FRAMES = (" in call_interruptibly\n", " in await_interruptibly\n", " in _resume\n")
"""How the frames end, in a dump, from which a worker calls the application's code."""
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
    """The thread's identifier in Python, which dumps also show."""
    native_id: int
    """The thread's identifier in the kernel, with which the peer reads its CPU time."""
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
        self._free_ids = list(reversed(range(MAX_ACTIVITIES)))
        """The unused entries of the table. Low ones are taken first, so that the peer reads only a short table."""

    def close(self) -> None:
        """Release the memory and its descriptor, which would otherwise stay open until a full garbage collection."""
        self._values.release()
        self._memory.close()

    # --- Heartbeats, which the worker writes ---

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

    # --- Slots. The worker writes the start time, and the peer writes the mark ---

    def reset(self, slot: int) -> None:
        """Clear a slot before the peer sends its next attempt."""
        self._values[_FIRST_START + _SLOT_VALUES * slot] = 0.0
        self._values[_FIRST_MARK + _SLOT_VALUES * slot] = 0.0

    def begin(self, slot: int) -> bool:
        """Record that an attempt starts now. Return False if the peer has revoked it."""
        self._values[_FIRST_START + _SLOT_VALUES * slot] = time.monotonic()
        return not self._values[_FIRST_MARK + _SLOT_VALUES * slot]

    def started_at(self, slot: int) -> float:
        """Return the monotonic time at which an attempt started, or 0 if it has not started."""
        return self._values[_FIRST_START + _SLOT_VALUES * slot]

    def revoke(self, slot: int) -> bool:
        """Prevent an attempt from starting. Return False if it may have started."""
        if self.started_at(slot):
            return False
        self._values[_FIRST_MARK + _SLOT_VALUES * slot] = _REVOKED
        return not self.started_at(slot)  # The worker may have begun it just before the mark.

    def abandon(self, slot: int) -> None:
        """Prevent an attempt from executing any more code. It has stopped if it has no activity afterwards."""
        self._values[_FIRST_MARK + _SLOT_VALUES * slot] = _ABANDONED

    def is_abandoned(self, slot: int) -> bool:
        return slot != NO_SLOT and self._values[_FIRST_MARK + _SLOT_VALUES * slot] == _ABANDONED

    # --- Activities, which the worker writes ---

    def enter(self, slot: int, kind: ActivityKind) -> int:
        """Record that the calling thread runs code of an attempt.

        Returns:
            The ID to pass to `leave`, or `ABANDONED` if the thread must not run that code.
        """
        try:
            activity_id = self._free_ids.pop()
        except IndexError:
            activity_id = MAX_ACTIVITIES  # The table is full, and `leave` ignores this ID.
        else:
            if activity_id >= self._values[_TABLE_SIZE]:
                # The peer reads only this many entries. Another thread may have taken a higher ID meanwhile, so the
                # size must also be at least the number of IDs in use.
                self._values[_TABLE_SIZE] = max(activity_id + 1, MAX_ACTIVITIES - len(self._free_ids))
            offset = _TABLE_OFFSET + _ENTRY.size * activity_id
            _ENTRY.pack_into(
                self._memory, offset, slot, threading.get_ident(), threading.get_native_id(), time.monotonic(), kind
            )
        # The mark is read after the entry is written, so either the peer sees the entry or this thread sees the mark.
        if self.is_abandoned(slot):
            self.leave(activity_id)
            return ABANDONED
        return activity_id

    def leave(self, activity_id: int) -> None:
        if 0 <= activity_id < MAX_ACTIVITIES:
            self._values[_FIRST_KIND + _ENTRY_VALUES * activity_id] = 0.0
            self._free_ids.append(activity_id)

    def renew(self, activity: Activity) -> None:
        """Record that an activity has made progress, so that its age begins anew.

        The peer considers the event loop blocked if it sees the same activity twice. This method sets the entry's
        `since` to the current time, so that the peer takes it for a new activity.
        """
        for activity_id, each in self._read_table().items():
            if each == activity:
                self._values[_FIRST_SINCE + _ENTRY_VALUES * activity_id] = time.monotonic()

    def activities(self) -> list[Activity]:
        return list(self._read_table().values())

    def _read_table(self) -> dict[int, Activity]:
        """Return the entries that are in use, by ID."""
        count = min(MAX_ACTIVITIES, int(self._values[_TABLE_SIZE]))
        entries = _ENTRY.iter_unpack(self._memory[_TABLE_OFFSET : _TABLE_OFFSET + _ENTRY.size * count])
        return {
            activity_id: Activity(slot, thread, native_id, since, ActivityKind(kind))
            for activity_id, (slot, thread, native_id, since, kind) in enumerate(entries)
            if ActivityKind.LOOP <= kind <= ActivityKind.CALL  # The kind of an unused entry is 0.
        }

    # --- Dumps, which `faulthandler` writes in the worker ---

    def dumped_frames(self, thread: int) -> list[str]:
        """Return the application's frames in the latest dump of a thread, outermost first and as in a traceback."""
        # In a `faulthandler` dump, a stack begins with "Thread 0x..." or "Current thread 0x...", and "hread" matches
        # both. Indented frames follow, innermost first.
        stacks = re.findall(rf"hread 0x0*{thread:x} .*\n((?:  .*\n)*)", self._read_dump())
        frames = stacks[-1].splitlines(keepends=True) if stacks else []
        # The frames belong to the handler, up to the one from which the worker has called it.
        in_handler = takewhile(lambda frame: not frame.endswith(_OUTERMOST_FRAMES), frames)
        shown = [frame for frame in in_handler if not any(directory in frame for directory in RUNTIME_DIRECTORIES)]
        return [frame.replace(" in ", ", in ") for frame in reversed(shown)]  # A dump lacks a traceback's comma.

    def crashed_thread(self) -> int | None:
        """Return the thread in which the worker has crashed, or None if it could not record that."""
        crash = self._read_dump().partition(CRASH_HEADER)[2]
        found = re.search(r"Current thread 0x([0-9a-f]+)", crash)
        return None if found is None else int(found[1], 16)

    def _read_dump(self) -> str:
        end = self._memory.find(b"\0", DUMP_OFFSET)
        return self._memory[DUMP_OFFSET : end if end >= 0 else None].decode("utf-8", "replace")

    # --- The lease, which the peer writes ---

    def set_lease(self, valid_until: float) -> None:
        """Publish the time, on the host's boot clock, until which the peer can rely on its lease."""
        self._values[_LEASE] = valid_until

    def has_lease(self) -> bool:
        return self.lease_remaining_s() > 0

    def lease_remaining_s(self) -> float:
        return self._values[_LEASE] - BOOT_CLOCK.monotonic()
