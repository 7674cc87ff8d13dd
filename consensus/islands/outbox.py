"""The outbox: store submissions on the local disk while their shard is unavailable, and deliver them later.

Invariants:

- An accepted entry is durable on this disk only, which the HTTP status 202 indicates.
- Entries are delivered in order with idempotency keys, so resending creates no duplicates. A rejected entry is retained
  with its reason until an operator deletes it.
- A task that ran during the network partition is not submitted to the cluster until its result has been uploaded.
- This module delivers only to its own Raft group. The node delivers the entries for other shards.
- An entry that may have reached its shard cannot be withdrawn. That is recorded on disk before the entry is sent.
- Once the outcome of an entry has been unknown for `history_days`, the cluster may have forgotten its keys. The entry
  is then not sent again, and is retained as `unknown`.
- A corrupt entry and its large values are retained until an operator deletes the entry.
- A full outbox rejects submissions. Entry numbers are never reused.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import chain
from math import inf
from operator import attrgetter
from typing import Literal, Protocol

import msgspec

from quorate.consensus.fsm.resources.blobs import blobs_in
from quorate.consensus.intake.tasks import Intake
from quorate.consensus.protocol.commands import Done, Outcome, Refused, Unknown
from quorate.consensus.protocol.ports import Disk, DiskOp, Remove
from quorate.consensus.replica.lookup import check_dependency_scopes
from quorate.consensus.replica.proposer import Reply, ignore
from quorate.consensus.replica.replica import Replica
from quorate.consensus.storage.files import decode_checked, encode_checked, read_checked, write_atomically
from quorate.conversion.blobs import BlobId, find_blobs
from quorate.scheduling.model.hlc import to_datetime
from quorate.scheduling.model.hooks import OutboxDelivery
from quorate.scheduling.model.task import NewTask, TaskId
from quorate.scheduling.model.types import MAX_MS, Count, Ms

PREFIX = "outbox-"
LAST = "outbox.last"
"""The file that stores the highest outbox entry number, so that the numbers of deleted entries are not reused."""
SENT = "outbox.sent"
"""The file that stores the highest number of an entry that may have been sent."""
MAGIC = b"QRTOUTB1"
MAX_WAITING = 10_000
"""The maximum number of submissions that can wait in the outbox for delivery to the cluster."""
MAX_BYTES = 64 << 20
MAX_DELIVERED = 10_000
"""The maximum number of delivered submissions that the outbox keeps, so that clients can check their status."""
MAX_DELIVERED_BYTES = MAX_BYTES // 4
SAVE_BATCH = 16
SEND_TIMEOUT_S = 10.0
PAUSE_S = 0.5
"""The delay before retrying when nothing could be delivered."""
TRANSIENT_REJECTIONS = frozenset(
    {
        "blobs_full",
        "cluster_superseded",
        "disk_full",
        "disk_hung",
        "history_incomplete",
        "no_quorum",
        "overloaded",
        "quarantined",
        "stale_lookup",
        "stopping",
        "superseded",
        "too_many_bytes",
        "too_many_proposers",
        "too_many_tasks",
        "window",
        "wrong_shard",
    }
)
"""Rejection codes for temporary conditions, which are common after a long partition. Delivery is retried."""

QUOTA_REJECTIONS = frozenset({"quota", "quota_rate", "too_many_signals", "too_many_throttles"})
"""Rejection codes for a temporary limit that concerns only some submissions. Other namespaces are still served."""

_fingerprint = attrgetter("namespace", "key", "digest")

OutboxState = Literal["waiting", "delivered", "refused", "unknown", "unreadable"]


class RemoteSubmission(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """An HTTP submission for another shard, which applies its own task defaults to it."""

    body: bytes
    key: str
    """The `Idempotency-Key` header, or "" if there was none."""
    seed: TaskId
    """The value from which both shards derive the IDs of the tasks."""


class OutboxEntry(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """One submission in the outbox."""

    number: Count
    accepted_ms: Ms
    """The time at which the submission was stored in the outbox, according to this peer's wall clock."""
    tasks: tuple[NewTask, ...]
    """The submitted tasks. Cleared once the entry is delivered or rejected."""
    ids: tuple[TaskId, ...]
    """The task IDs that were returned to the client when the submission was stored.

    If the cluster already has a task with the same idempotency key, that task's ID is used instead on delivery.
    """
    state: OutboxState = "waiting"
    settled_ms: Ms = 0
    task_ids: tuple[TaskId, ...] = ()
    """The final task IDs, in submission order."""
    reason: str = ""
    principal: str = ""
    namespaces: tuple[str, ...] = ()
    """The namespaces of the tasks, which determine who may see the entry."""
    remote: RemoteSubmission | None = None
    """Set while the entry is waiting for another shard. Its `tasks` then only describe the submission."""


def check_format(data: bytes) -> None:
    """Raise one of `DECODE_ERRORS` if the file of an entry is intact but cannot be decoded."""
    payload = read_checked(MAGIC, data)
    if payload:
        msgspec.msgpack.decode(payload, type=OutboxEntry)


class OutboxHooks(Protocol):
    """Callbacks for outbox tasks that may run without a quorum before they are delivered."""

    def holds_back(self, tasks: Iterable[TaskId]) -> bool:
        """Return whether the delivery of these tasks must wait."""

    def on_accepted(self, tasks: Iterable[NewTask]) -> None: ...


class Outbox:
    """A durable local queue of submissions."""

    island: OutboxHooks
    """The callbacks for tasks that may run during a network partition. `Peer` sets them after construction."""

    def __init__(self, replica: Replica, intake: Intake) -> None:
        self._replica = replica
        self._intake = intake
        self.on_delivery: Callable[[OutboxDelivery], None] = lambda _delivery: None
        """Called for each task that the cluster has accepted or rejected."""
        self.on_remote_entry: Callable[[OutboxEntry], None] = lambda _entry: None
        """Called when a new entry for another shard is durable."""
        self.entries: dict[int, OutboxEntry] = {}
        """All entries by number, oldest first."""
        self._sizes: dict[int, int] = {}
        self._accepted_at: dict[int, float] = {}
        """The monotonic time at which each waiting entry was accepted, estimated after a restart."""
        self._waiting: dict[int, None] = {}
        """The numbers of the entries that are waiting for this shard, oldest first."""
        self.remote: dict[int, OutboxEntry] = {}
        """The entries that are waiting for other shards, oldest first."""
        self.sending_remote: set[int] = set()
        """The numbers of the entries in `remote` that are being sent, and therefore cannot be deleted."""
        self.maybe_delivered: dict[int, float] = {}
        """The waiting entries that were sent with an unknown outcome, or possibly before a restart.

        Each number has the monotonic time of the first such attempt. After a restart, that is the time of acceptance.
        """
        self.tasks: dict[TaskId, NewTask] = {}
        """The tasks that are still waiting in the outbox, by ID and in arrival order."""
        self._reconciled: set[TaskId] = set()
        """The outbox tasks that the cluster already knows, because their results were uploaded after a partition."""
        self._sending = 0
        """The number of the outbox entry that is being submitted to the cluster, or 0 if there is none."""
        self._unsaved: deque[int] = deque()
        """The outbox entries that were delivered or rejected but are still marked as waiting on disk."""
        self._saving = False
        self._pause_until = 0.0
        self._full_until: dict[str, float] = {}
        """The retry time of each namespace that is over its quota."""
        self.unreadable_blobs: dict[int, list[BlobId]] = {}
        """The large values to which the file of each corrupt entry still refers."""
        disk = replica.ports.disk
        names = sorted(replica.ports.disk.names())
        self._last_sent = int(disk.read(SENT)) if SENT in names else 0
        self._last = max(self._last_sent, int(disk.read(LAST)) if LAST in names else 0)
        for name in names:
            if name.startswith(PREFIX) and not name.endswith(".tmp"):
                self._read(disk, name)
        for number, accepted_at in self._accepted_at.items():
            if number <= self._last_sent:
                self.maybe_delivered[number] = accepted_at

    def _read(self, disk: Disk, name: str) -> None:
        data = disk.read(name)
        number = int(name.removeprefix(PREFIX))
        entry = decode_checked(MAGIC, data, OutboxEntry) or OutboxEntry(
            number, 0, (), (), "unreadable", reason="the file of this outbox entry is corrupt"
        )
        self.entries[number], self._sizes[number] = entry, len(data)
        self._last = max(self._last, number)
        if entry.state == "waiting":
            self._enqueue(entry)
        elif entry.state == "unreadable":
            self.unreadable_blobs[number] = find_blobs(data)

    def _enqueue(self, entry: OutboxEntry) -> None:
        self._accepted_at[entry.number] = self._estimate_accepted_at(entry)
        if entry.remote is not None:
            self.remote[entry.number] = entry
            self.on_remote_entry(entry)
            return
        self._waiting[entry.number] = None
        self._replica.ticker.request_tick()
        self.tasks.update({task.id: task for task in entry.tasks})

    def _estimate_accepted_at(self, entry: OutboxEntry) -> float:
        age_ms = max(0, self._replica.ports.clock.wall_ms() - entry.accepted_ms)
        return self._replica.now() - age_ms / 1000

    def _dequeue(self, entry: OutboxEntry) -> None:
        self.maybe_delivered.pop(entry.number, None)
        del self._accepted_at[entry.number]
        if self.remote.pop(entry.number, None) is not None:
            return
        del self._waiting[entry.number]
        for task in entry.tasks:
            del self.tasks[task.id]
            self._reconciled.discard(task.id)

    @property
    def waiting(self) -> int:
        return len(self._waiting) + len(self.remote)

    @property
    def size_bytes(self) -> int:
        return sum(self._sizes.values())

    # --- accepting
    def accept(
        self, tasks: Sequence[NewTask], reply: Reply, remote: RemoteSubmission | None = None, *, was_sent: bool = False
    ) -> None:
        """Store a submission, and reply with its entry number once it is durable.

        `was_sent` says that the caller has already sent the submission with an unknown outcome.
        """

        def on_kept(outcome: Outcome, _index: int) -> None:
            if not isinstance(outcome, Done):
                reply(outcome, 0)
            # A dependency that this replica does not know is checked on delivery.
            elif rejection := replica.blobs.check_unregistered(blobs) or check_dependency_scopes(
                replica, tasks, allow_unknown=True
            ):
                reply(rejection, 0)
            else:
                self._store(tasks, reply, remote, was_sent=was_sent)

        replica = self._replica
        blobs = blobs_in(*tasks, remote and remote.body)
        if not replica.reject_if_unavailable(reply, needs_space=True):
            replica.blobs.keep(blobs, replica.now() + SEND_TIMEOUT_S, on_kept)

    def _store(
        self, tasks: Sequence[NewTask], reply: Reply, remote: RemoteSubmission | None, *, was_sent: bool
    ) -> None:
        if (duplicate := self._find_duplicate(tasks)) is not None:
            if was_sent:
                self._record_unknown_outcome(duplicate)
            self._replica.raft.write_durably([], lambda: reply(Done([str(duplicate)]), 0))
            return
        keyed = tuple(map(with_delivery_key, tasks))
        ids = tuple([task.id for task in keyed])
        entry = OutboxEntry(self._last + 1, self._replica.ports.clock.wall_ms(), keyed, ids, remote=remote)
        entry.principal = tasks[0].principal
        entry.namespaces = tuple(sorted({task.namespace for task in tasks}))
        data = encode_checked(MAGIC, entry)
        if self.waiting >= MAX_WAITING or self.size_bytes + len(data) > MAX_BYTES:
            detail = f"the outbox is full ({self.waiting:,} requests, {self.size_bytes:,} bytes); retry later"
            reply(Refused("outbox_full", detail), 0)
            return
        self._last = entry.number
        self.entries[entry.number], self._sizes[entry.number] = entry, len(data)
        if was_sent:
            self._record_unknown_outcome(entry.number)

        def on_durable() -> None:
            self._enqueue(entry)
            reply(Done([str(entry.number)]), 0)
            if remote is None:
                self.island.on_accepted(entry.tasks)

        self._replica.ports.failpoints.hit("outbox.write")
        self._replica.raft.write_durably(_write_entry(entry.number, data), on_durable)

    def _find_duplicate(self, tasks: Sequence[NewTask]) -> int | None:
        """Check whether `tasks` repeats a submission that is still waiting in the outbox.

        Two submissions match if their tasks have equal idempotency keys and contents. Return the outbox entry number of
        the earlier submission, or None.
        """
        if not all(task.key for task in tasks):
            return None
        for number in chain(self._waiting, self.remote):
            stored = self.entries[number].tasks
            if stored[0].key == tasks[0].key and list(map(_fingerprint, stored)) == list(map(_fingerprint, tasks)):
                return number
        return None

    # --- delivering
    def record_sending(self, number: int, on_durable: Callable[[], None] = ignore) -> None:
        """Record on disk that an entry may be sent. Send it only after that has been flushed."""
        ops: list[DiskOp] = []
        if number > self._last_sent:
            # A long backlog shares these writes, although a restart then leaves a few unsent entries uncertain.
            self._last_sent = min(self._last, number + (SAVE_BATCH if self.waiting > SAVE_BATCH else 0))
            ops = write_atomically(SENT, str(self._last_sent).encode())
        self._replica.raft.write_durably(ops, on_durable)

    def _record_unknown_outcome(self, number: int) -> None:
        self.maybe_delivered.setdefault(number, self._replica.now())
        self.record_sending(number)

    def measure_wait_ms(self, entry: OutboxEntry) -> int:
        return min(MAX_MS, round((self._replica.now() - self._accepted_at[entry.number]) * 1000))

    def may_be_forgotten(self, number: int) -> bool:
        """Return whether an entry may have been delivered so long ago that its idempotency keys have expired."""
        doubt_s = self._replica.now() - self.maybe_delivered.get(number, inf)
        return doubt_s * 1000 >= self._replica.machine.limits.history_ms

    def give_up(self, entry: OutboxEntry) -> None:
        """Settle an entry that `may_be_forgotten`. Settling drops its tasks, so the reason says what they were."""
        first = entry.tasks[0]
        detail = (
            "the entry was sent without a response more than limits.history_days ago, so sending it again could repeat "
            f"it; check whether it took effect (its first task is {first.handler} with the key {first.key!r})"
        )
        self.settle(entry, Unknown(detail))

    def _give_up_forgotten(self) -> None:
        forgotten = [number for number in self.maybe_delivered if self.may_be_forgotten(number)]
        for number in forgotten:
            # An entry that has run offline is settled by the upload of its results.
            if number in self._waiting and not self.island.holds_back(self.entries[number].ids):
                self.give_up(self.entries[number])

    def step(self, now: float) -> None:
        if self._sending or not self._waiting or now < self._pause_until:
            return
        self._give_up_forgotten()
        sendable = (number for number in self._waiting if self._can_send(self.entries[number], now))
        if not self._replica.has_responsive_leader(now) or (number := next(sendable, None)) is None:
            self._pause_until = now + PAUSE_S
            return
        entry = self.entries[number]
        sent_at = now
        self._sending = number

        def on_outcome(outcome: Outcome, _index: int) -> None:
            self._sending = 0
            self._replica.ticker.request_tick()
            if isinstance(outcome, Unknown):
                self.maybe_delivered.setdefault(number, sent_at)
            reason = outcome.reason if isinstance(outcome, Refused) else ""
            now = self._replica.now()
            if reason in QUOTA_REJECTIONS:
                self._full_until = {name: until for name, until in self._full_until.items() if until > now}
                self._full_until.update({task.namespace: now + PAUSE_S for task in entry.tasks})
            elif isinstance(outcome, Unknown) or reason in TRANSIENT_REJECTIONS:
                self._pause_until = now + PAUSE_S
            else:
                self.settle(entry, outcome)

        waited_ms = self.measure_wait_ms(entry)
        tasks = tuple([msgspec.structs.replace(task, waited_ms=waited_ms) for task in entry.tasks])
        self.record_sending(
            number, lambda: self._intake.deliver(tasks, self._replica.now() + SEND_TIMEOUT_S, on_outcome)
        )

    def _can_send(self, entry: OutboxEntry, now: float) -> bool:
        if self._full_until and any(self._full_until.get(task.namespace, now) > now for task in entry.tasks):
            return False
        return not self.island.holds_back(entry.ids)

    def skip_time(self, skipped_s: float) -> None:
        """Count idle time that a simulator has hidden from the monotonic clock."""
        self._accepted_at = {number: at - skipped_s for number, at in self._accepted_at.items()}
        self.maybe_delivered = {number: at - skipped_s for number, at in self.maybe_delivered.items()}

    def wake_at(self) -> float:
        return self._pause_until if self._waiting and not self._sending else inf

    def mark_reconciled(self, tasks: Collection[TaskId]) -> None:
        """Record that the cluster already has these tasks, because their results were uploaded.

        An outbox entry that contains only such tasks is marked as delivered.
        """
        self._reconciled.update([task for task in tasks if task in self.tasks])
        if not self._reconciled:
            return
        for number in list(self._waiting):
            entry = self.entries[number]
            if number != self._sending and self._reconciled.issuperset(entry.ids):
                self.settle(entry, Done(list(entry.ids)))

    def settle(self, entry: OutboxEntry, outcome: Outcome) -> None:
        """Record the final outcome of a waiting entry, which is then not sent again."""
        self._replica.ports.failpoints.hit("outbox.delivered")
        self._dequeue(entry)
        entry.settled_ms = self._replica.ports.clock.wall_ms()
        if isinstance(outcome, Done):
            entry.state = "delivered"
            entry.task_ids = tuple(map(TaskId, outcome.value))
        elif isinstance(outcome, Unknown):
            entry.state = "unknown"
            entry.reason = f"unknown: {outcome.detail}"
        else:
            entry.state = "refused"
            entry.reason = f"{outcome.reason}: {outcome.detail}"
        times = to_datetime(entry.accepted_ms), to_datetime(entry.settled_ms)
        delivery = (self._replica.settings.me, entry.number, *times, entry.reason)
        for task, task_id in zip(entry.tasks, entry.task_ids or entry.ids, strict=False):
            self.on_delivery(OutboxDelivery(task_id, task.handler, task.namespace, task.queue, task.trace, *delivery))
        entry.tasks = ()
        entry.remote = None
        self._unsaved.append(entry.number)
        self._save()

    def _save(self) -> None:
        """Record on disk which outbox entries were delivered or rejected.

        The writes use small batches, so that they do not delay the Raft log on the same disk. If the peer crashes
        before a write, it submits that entry again, which its idempotency keys make safe.
        """
        if self._saving or not self._unsaved:
            return
        ops: list[DiskOp] = []
        for number in [self._unsaved.popleft() for _ in range(min(SAVE_BATCH, len(self._unsaved)))]:
            if (entry := self.entries.get(number)) is not None:
                data = encode_checked(MAGIC, entry)
                self._sizes[number] = len(data)
                ops += _write_entry(number, data)
        self._saving = True
        self._replica.raft.write_durably([*ops, *self._prune_delivered()], self._on_saved)

    def _on_saved(self) -> None:
        self._saving = False
        self._save()

    def _prune_delivered(self) -> list[DiskOp]:
        """Delete the oldest delivered entries beyond the retention limits. Rejected entries are retained."""
        delivered = deque(number for number, entry in self.entries.items() if entry.state == "delivered")
        size = sum([self._sizes[number] for number in delivered])
        ops = []
        while len(delivered) > MAX_DELIVERED or size > MAX_DELIVERED_BYTES:
            size -= self._sizes[delivered[0]]
            ops += self._delete(delivered.popleft())
        return ops

    def delete(self, number: int) -> bool:
        """Delete a submission from the outbox.

        Return False if it does not exist, is being written to disk, may have been delivered, or has a task that is
        running. The deletion is durable after the next flush.
        """
        entry = self.entries.get(number)
        if entry is None or entry.state == "delivered" or number in self.maybe_delivered:
            return False
        if self._sending == number or number in self.sending_remote or not self._reconciled.isdisjoint(entry.ids):
            return False
        if entry.state == "waiting":
            if (number not in self._waiting and number not in self.remote) or self.island.holds_back(entry.ids):
                return False
            self._dequeue(entry)
        self._replica.raft.write_durably(self._delete(number), ignore)
        return True

    def _delete(self, number: int) -> list[DiskOp]:
        del self.entries[number], self._sizes[number]
        self.unreadable_blobs.pop(number, None)
        save_last = write_atomically(LAST, str(number).encode()) if number == self._last else []
        return [*save_last, Remove(_name(number))]


def with_delivery_key(task: NewTask) -> NewTask:
    """Return the task with an idempotency key, so that it can be sent again after an unknown outcome."""
    return task if task.key else msgspec.structs.replace(task, key=f"outbox/{task.id}")


def _name(number: int) -> str:
    return f"{PREFIX}{number:012}"


def _write_entry(number: int, data: bytes) -> list[DiskOp]:
    return write_atomically(_name(number), data)
