"""The interfaces through which a `Peer` reaches the outside world.

Invariant: `consensus` gets time, randomness, networking, storage, workers and task history only through these
protocols. `node` provides real implementations and `netsim` provides simulated ones. Only file reads and history
lookups may block.
"""

from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, tzinfo
from typing import Protocol, TypeVar

import msgspec

from quorate.consensus.protocol.failpoints import NO_FAILPOINTS, Failpoints
from quorate.conversion.blobs import BlobId
from quorate.scheduling.model.history import ArchivedRecord, HistoryPage, HistoryRow, RetentionFloor
from quorate.scheduling.model.journal import JournalPage
from quorate.scheduling.model.task import Attempt, Task, TaskId, UniqueKey

PeerId = str
"""A peer's ID. See `bounds.PeerName` for its form."""


class Clock(Protocol):
    def monotonic(self) -> float:
        """Return seconds on a clock that never jumps and keeps running during suspend (CLOCK_BOOTTIME)."""

    def wall_ms(self) -> int:
        """Return the Unix time in milliseconds. It can jump in either direction."""


class Entropy(Protocol):
    """The only source of randomness, so that one seed determines a simulation."""

    def random(self) -> float: ...

    def getrandbits(self, k: int, /) -> int: ...


class NetworkPort(Protocol):
    def send(self, to: PeerId, frame: bytes) -> bool:
        """Queue a frame of at most `MAX_FRAME_BYTES`. Return False if there is no connection or its queue is full.

        As with TCP, frames arrive once and in order unless the connection drops.
        """

    def set_peers(self, peers: Mapping[PeerId, str]) -> None:
        """Connect to exactly these peers. Each value is the last known `host:port`, or "" to use the cluster file."""


MAX_FRAME_BYTES = 16 * 1024 * 1024


# --- disk operations, executed in order as one batch and then reported as flushed


class Create(msgspec.Struct, frozen=True, tag=True):
    """Create a file of `size` zero bytes, replacing any existing file."""

    name: str
    size: int


class Write(msgspec.Struct, frozen=True, tag=True):
    """Write bytes at an offset, creating the file if necessary."""

    name: str
    offset: int
    data: bytes


class Sync(msgspec.Struct, frozen=True, tag=True):
    """Make a file and its directory entry durable before the next operation starts."""

    name: str


class Rename(msgspec.Struct, frozen=True, tag=True):
    """Rename a file atomically and sync the directory."""

    old: str
    new: str


class Remove(msgspec.Struct, frozen=True, tag=True):
    """Delete a file if it exists."""

    name: str


DiskOp = Create | Write | Sync | Rename | Remove


class NoDescriptorError(OSError):
    """A file cannot be opened, because the process has run out of file descriptors. A later attempt may succeed."""


class Disk(Protocol):
    """A data directory without subdirectories."""

    def names(self) -> list[str]:
        """Return the sorted file names. Used at startup."""

    def read(self, name: str) -> bytes:
        """Read a whole file, or raise `OSError`. Used at startup."""

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        """Read part of a completed file, or raise `OSError`. Used for snapshots.

        The caller must handle `NoDescriptorError` by trying again later.
        """

    def submit(self, ticket: int, ops: Sequence[DiskOp]) -> None:
        """Execute `ops` in order and make them durable. The driver then calls `Peer.on_flushed(ticket)`.

        Only one batch is in flight at a time. An increasing number, its ticket, identifies it. Any error is fatal
        to the peer, because a failed fsync cannot be retried safely.
        """

    def free_bytes(self) -> int:
        """Return the free space of the file system, cached for at most one second."""


class BlobWriter(Protocol):
    """A new blob that is being written."""

    def write(self, chunk: bytes) -> None: ...

    def finish(self) -> BlobId:
        """Move the blob to the inbox, where it waits without a flush until the peer adopts it."""

    def abort(self) -> None: ...


class BlobFiles(Protocol):
    """The blobs on one peer. Every method blocks, can raise `OSError` and is safe in any thread or process."""

    def names(self) -> list[BlobId]:
        """Return the blobs that were adopted or received. Used at startup."""

    def list_inbox(self) -> list[BlobId]:
        """Return the blobs that were written recently and have not been adopted."""

    def create(self, namespace: str) -> BlobWriter: ...

    def write(self, namespace: str, data: bytes) -> BlobId:
        """Write a whole blob to the inbox."""

    def read(self, blob: BlobId, offset: int = 0, size: int = -1) -> bytes:
        """Read a blob without verifying it, even if it is still in the inbox."""

    def verify(self, blob: BlobId) -> bool:
        """Return whether an adopted or received blob exists, is readable and matches its checksum."""

    def set_aside(self, blob: BlobId) -> None:
        """Move a damaged copy to where readers do not find it."""

    def list_damaged(self) -> list[BlobId]:
        """Return the blobs that were set aside. Used at startup."""

    def recover(self, blob: BlobId) -> bool:
        """Make a copy durable that was set aside, or that an operator has put back. Return False if none is intact."""

    def remove_damaged(self, blob: BlobId) -> None:
        """Delete the copy that was set aside, if there is one."""

    def load_scrub_position(self) -> str:
        """Return the argument of the last `save_scrub_position`, or "" if it cannot be read."""

    def save_scrub_position(self, blob: BlobId) -> None: ...

    def adopt(self, blob: BlobId) -> bool:
        """Take a blob from the inbox and make it durable. Return False if it is not there."""

    def receive(self, blob: BlobId, offset: int, data: bytes) -> bool:
        """Write the next chunk of a copy. The last one makes it durable, or returns False if it is corrupt."""

    def remove(self, blob: BlobId) -> None:
        """Delete an adopted or received blob."""

    def discard(self, blob: BlobId) -> None:
        """Delete a blob from the inbox."""


T = TypeVar("T")


class BlobPort(Protocol):
    @property
    def files(self) -> BlobFiles: ...

    def run(self, job: Callable[[], T], done: Callable[[T | OSError], object]) -> None:
        """Run a job outside the event loop. The driver then passes its result to `done` and steps the peer."""


ISOLATED_TASK = ""
"""Stands for the handler of a task that must run isolated. No handler has this name."""


class WorkerPort(Protocol):
    """The local workers that run handlers."""

    def start(self, attempt: Attempt) -> None:
        """Start an attempt. The driver calls `Peer.on_work_done` with its outcome once the handler has stopped.

        A `Stopping` report may precede the outcome. Neither is delivered from within this call.
        """

    def cancel(self, task: TaskId, fence: int) -> None:
        """Stop a running handler. Its result will be rejected."""

    def deliver(self, task: TaskId, fence: int, page: JournalPage) -> None:
        """Pass new journal entries, or the news of a drain, to a workflow's attempt. Ignore an unknown attempt."""

    def evict(self, task: TaskId) -> None:
        """Free the memory of a cached workflow that can no longer be continued. Ignore any other task."""

    def slots_for(self, handler: str) -> int:
        """Return how many tasks this peer should have claimed at once, counting running and prefetched tasks.

        The number depends on the handler of the next ready task. `handler` is `ISOLATED_TASK` if that task must run
        in a worker of its own because it has lost a shared worker. With 0, the peer passes over that task.
        """

    def short_slots_for(self, handler: str) -> int:
        """Return how many tasks of a handler this peer should run itself before it spreads them over the cluster.

        The number is 0 unless the handler is known to be short, and never exceeds `slots_for`.
        """

    def notify_lease_lost(self) -> None:
        """Signal `ctx.lost` to every running handler."""


class HistoryView(Protocol):
    """The history at one moment. Later writes, purges and expiry do not change it."""

    def read_page(self, after_end: int, upto_end: int, limit_bytes: int) -> HistoryPage:
        """Return a page as `HistoryPort.read_page` does. Raises OSError."""

    def held_bytes(self) -> int:
        """Return the disk space that is in use only because views are open. Closing them can briefly double it."""

    def close(self) -> None:
        """Release that space. This is idempotent."""


class HistoryPort(Protocol):
    """The local store of finished tasks and other records, written asynchronously. `node` implements it with SQLite."""

    def append(self, index: int, rows: Sequence[HistoryRow]) -> None:
        """Add the rows of log index `index`. They are readable immediately and become durable later."""

    def readable_index(self) -> int:
        """Return the log index up to which all finished tasks are durably stored in the history."""

    def expedite(self) -> None:
        """Write the waiting rows without delay, and then wake the peer, which applies no entries in the meantime."""

    def backlog(self) -> int:
        """Return the number of finished tasks that are still waiting to be written to disk."""

    def backlog_bytes(self) -> int:
        """Return the size of the finished tasks that are still waiting to be written to disk."""

    def prune(self, floor: RetentionFloor) -> None:
        """Delete, in the background, the tasks that have expired according to `StateMachine.deletion_floor`."""

    def unavailable_reason(self) -> str:
        """Return why lookups could miss tasks that the history claims to have, such as a repair in progress, or ""."""

    def find(self, task: TaskId) -> Task | None:
        """Look up a task by ID."""

    def find_key(self, namespace: str, key: str) -> Task | None:
        """Look up the newest task with an idempotency key."""

    def find_unique_key(self, key: UniqueKey) -> Task | None:
        """Look up the task with a unique key that has finished last."""

    def find_record(self, name: str) -> ArchivedRecord | None:
        """Look up the newest archived record with a name."""

    def find_record_at(self, end_seq: int) -> ArchivedRecord | None:
        """Look up an archived record by its number."""

    def records_of(self, task: TaskId, after_end: int, limit: int) -> list[ArchivedRecord]:
        """Return the next named records of a task after a number, in order. A record may be listed twice.

        The list has at most `limit` items, and is empty only if no record remains.
        """

    def used_names(self, names: Sequence[str]) -> set[str]:
        """Return a subset of `names` that includes every name for which `find_record` finds a record."""

    def used_keys(self, namespace: str, keys: Sequence[str]) -> set[str]:
        """Return a subset of `keys` that includes every key for which `find_key` finds a task.

        For many keys, this is much faster than calling `find_key` for each.
        """

    def advance(self, index: int) -> None:
        """Record that every task that finished up to log index `index` has been passed to `append`."""

    def read_page(self, after_end: int, upto_end: int, limit_bytes: int) -> HistoryPage:
        """Return the rows whose completion sequence number is above `after_end` and at most `upto_end`.

        The page ends early after about `limit_bytes`, including the rows that await their deletion. It always covers at
        least one number of a range that is not empty.
        """

    def open_view(self) -> HistoryView:
        """Return a view of the present rows. Raises OSError."""

    def last_end(self) -> int:
        """Return the highest completion sequence number (`end_seq`) up to which no task is missing, or 0."""

    def discard_after(self, end_seq: int, index: int, replayed_after: int) -> None:
        """Forget the tasks after `end_seq`, because the log will be replayed from `index`. Use it only at startup.

        The replay restores only the tasks after `replayed_after`, so a copy of any others must be kept.
        """

    def fill(self, page: HistoryPage) -> None:
        """Insert rows that were missing. No number in the page's range is missing afterwards. This is idempotent."""

    def purge(self, spans: Sequence[tuple[int, int]]) -> None:
        """Delete the finished tasks whose completion sequence numbers are in these inclusive ranges.

        The tasks disappear from reads immediately and are not treated as gaps in the history. They are removed from
        disk in the background, so the caller must repeat this idempotent call after a crash.
        """


Zones = Callable[[str], tzinfo | None]
"""Looks up a time zone by IANA name and returns None if it is unknown. Results may differ between peers."""


def only_utc(name: str) -> tzinfo | None:
    """Look up a time zone in a database that contains only UTC."""
    return UTC if name == "UTC" else None


class Ports(msgspec.Struct, frozen=True):
    clock: Clock
    entropy: Entropy
    network: NetworkPort
    disk: Disk
    work: WorkerPort
    history: HistoryPort
    blobs: BlobPort
    failpoints: Failpoints = NO_FAILPOINTS
    zones: Zones = only_utc
    id_key: bytes = b""
    """A random secret that this peer proposes as `StateCounters.id_key`. It is empty in the simulator."""
