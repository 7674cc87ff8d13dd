"""The outbox: what this peer takes in while it reaches no majority, kept on its own disk until the cluster has it.

Laws:
- What was accepted here is durable here, and nowhere else: it is lost with this disk, and its answer says so (202).
- It goes to the cluster in the order in which it came, under keys of its own, so that however often it is sent it is
  there once. Nothing is dropped in silence: what the cluster refuses stays, with its words, until somebody takes note.
- What an island runs, or has run, waits until the cluster has heard of that (`islands/`).
- A full outbox refuses. No number is given twice.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Literal, Protocol
from zlib import crc32

import msgspec

from quorate.consensus.protocol.commands import Done, Outcome, Refused, Unknown
from quorate.consensus.protocol.ports import Create, Disk, DiskOp, Ports, Remove, Rename, Sync, Write
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.replica.ticker import Ticker
from quorate.scheduling.model.task import NewTask, TaskId

PREFIX = "outbox-"
LAST = "outbox.last"
"""The greatest number that was given out, once its letter is gone."""
MAGIC = b"QRTOUTB1"
MAX_WAITING = 10_000
"""Requests."""
MAX_BYTES = 64 << 20
MAX_DELIVERED = 10_000
"""Of those that the cluster has taken the last so many can be looked up, or fewer if they are large."""
MAX_DELIVERED_BYTES = MAX_BYTES // 4
SAVE_BATCH = 16
SEND_TIMEOUT_S = 10.0
PAUSE_S = 0.5
"""After a look, or a try, that came to nothing."""
MAX_LEADER_SILENCE_S = 1.0
"""Nothing is sent unless a leader, or a majority, was heard so lately."""
TRANSIENT_REJECTIONS = frozenset(
    {
        "disk_full",
        "history_incomplete",
        "no_quorum",
        "overloaded",
        "quarantined",
        "stale_lookup",
        "stopping",
        "superseded",
        "too_many_bytes",
        "too_many_tasks",
        "window",
    }
)
"""Refusals that say nothing of what was asked, only that it comes at a bad moment: much does after a long cut."""

QUOTA_REJECTIONS = frozenset({"quota", "quota_rate"})
"""Its namespace has enough for now: what else is for it waits, and holds up no other's."""

OutboxState = Literal["waiting", "taken", "refused", "unreadable"]


class OutboxEntry(msgspec.Struct, array_like=True):
    """One request in the outbox."""

    number: int
    accepted_ms: int
    """By this peer's wall clock, as the following one."""
    tasks: tuple[NewTask, ...]
    """None any more once it is settled."""
    ids: tuple[TaskId, ...]
    """Under which they were accepted here, and are known to the cluster unless their keys had been used elsewhere."""
    state: OutboxState = "waiting"
    settled_ms: int = 0
    task_ids: tuple[TaskId, ...] = ()
    """In order: what they are in the cluster."""
    reason: str = ""


class Raft(Protocol):
    @property
    def leader(self) -> str | None: ...

    @property
    def leader_contact(self) -> float: ...

    def write_durably(self, ops: Sequence[DiskOp], done: Callable[[], None]) -> None: ...


class Submitting(Protocol):
    def submit(self, tasks: tuple[NewTask, ...], deadline: float, reply: Reply) -> None: ...


class Island(Protocol):
    """What may run here before the cluster has it."""

    def holds_back(self, tasks: Iterable[TaskId]) -> bool:
        """Whether one of these must not go to the cluster now."""

    def on_accepted(self, tasks: Iterable[NewTask]) -> None: ...


class Surroundings(Protocol):
    ticker: Ticker

    @property
    def island(self) -> Island: ...

    @property
    def ports(self) -> Ports: ...

    @property
    def raft(self) -> Raft: ...

    @property
    def submitter(self) -> Submitting: ...

    def now(self) -> float: ...

    def reject_submission_if_unavailable(self, reply: Reply) -> bool: ...


class Outbox:
    def __init__(self, peer: Surroundings) -> None:
        self._peer = peer
        self.entries: dict[int, OutboxEntry] = {}
        """By number, the oldest first."""
        self._sizes: dict[int, int] = {}
        self._waiting: list[int] = []
        self._tasks: dict[TaskId, NewTask] = {}
        """Of the letters that wait."""
        self._reconciled: set[TaskId] = set()
        """Of these, the ones that the cluster has heard of from the island that ran them."""
        self._sending = 0
        """The number of the letter that is on its way; 0: none."""
        self._unsaved: deque[int] = deque()
        """Settled, and still waiting on the disk."""
        self._saving = False
        self._pause_until = 0.0
        self._full_until: dict[str, float] = {}
        """By namespace: when to ask again."""
        self._last = 0
        if LAST in peer.ports.disk.names():
            self._last = int(peer.ports.disk.read(LAST))
        for name in sorted(peer.ports.disk.names()):
            if name.startswith(PREFIX) and not name.endswith(".tmp"):
                self._read(peer.ports.disk, name)

    def _read(self, disk: Disk, name: str) -> None:
        data = disk.read(name)
        number = int(name.removeprefix(PREFIX))
        letter = _decode_entry(data) or OutboxEntry(number, 0, (), (), "unreadable", reason="its file is damaged")
        self.entries[number], self._sizes[number] = letter, len(data)
        self._last = max(self._last, number)
        if letter.state == "waiting":
            self._enqueue(letter)

    def _enqueue(self, letter: OutboxEntry) -> None:
        self._waiting.append(letter.number)
        self._peer.ticker.request_tick()
        self._tasks.update({task.id: task for task in letter.tasks})

    def _dequeue(self, letter: OutboxEntry) -> None:
        self._waiting.remove(letter.number)
        for task in letter.tasks:
            del self._tasks[task.id]
            self._reconciled.discard(task.id)

    def waiting_task(self, task: TaskId) -> NewTask | None:
        return self._tasks.get(task)

    def waiting_tasks(self) -> list[NewTask]:
        """In the order in which they came."""
        return list(self._tasks.values())

    @property
    def waiting(self) -> int:
        return len(self._waiting)

    @property
    def size_bytes(self) -> int:
        return sum(self._sizes.values())

    # --- taking in ----------------------------------------------------------------------------------------------------
    def accept(self, tasks: Sequence[NewTask], reply: Reply) -> None:
        """`Done.value`: the number of the letter, as soon as it is durable here."""
        if self._peer.reject_submission_if_unavailable(reply):
            return
        known = self._find_duplicate(tasks)
        if known is not None:
            self._peer.raft.write_durably([], lambda: reply(Done([str(known)]), 0))
            return
        keyed = tuple([task if task.key else msgspec.structs.replace(task, key=f"outbox/{task.id}") for task in tasks])
        ids = tuple([task.id for task in keyed])
        letter = OutboxEntry(self._last + 1, self._peer.ports.clock.wall_ms(), keyed, ids)
        data = _encode_entry(letter)
        if len(self._waiting) >= MAX_WAITING or self.size_bytes + len(data) > MAX_BYTES:
            detail = f"{len(self._waiting):,} requests wait in this peer's outbox, {self.size_bytes:,} bytes"
            reply(Refused("outbox_full", detail), 0)
            return
        self._last = letter.number
        self.entries[letter.number], self._sizes[letter.number] = letter, len(data)

        def durable() -> None:
            self._enqueue(letter)
            reply(Done([str(letter.number)]), 0)
            self._peer.island.on_accepted(letter.tasks)

        self._peer.ports.failpoints.hit("letter.keep")
        self._peer.raft.write_durably(_write_entry(letter.number, data), durable)

    def _find_duplicate(self, tasks: Sequence[NewTask]) -> int | None:
        """The letter that is the same request, sent again under its keys."""
        if not all(task.key for task in tasks):
            return None
        wish = [(task.namespace, task.key, task.digest) for task in tasks]
        for number in self._waiting:
            theirs = self.entries[number].tasks
            if theirs[0].key == tasks[0].key and [(one.namespace, one.key, one.digest) for one in theirs] == wish:
                return number
        return None

    # --- sending on ---------------------------------------------------------------------------------------------------
    def step(self, now: float) -> None:
        if self._sending or not self._waiting or now < self._pause_until:
            return
        if self._peer.raft.leader is None or now - self._peer.raft.leader_contact > MAX_LEADER_SILENCE_S:
            self._pause_until = now + PAUSE_S
            return
        number = next((number for number in self._waiting if self._can_send(self.entries[number], now)), None)
        if number is None:
            self._pause_until = now + PAUSE_S
            return
        letter = self.entries[number]
        self._sending = number

        def answered(outcome: Outcome, _index: int) -> None:
            self._sending = 0
            self._peer.ticker.request_tick()
            if isinstance(outcome, Refused) and outcome.reason in QUOTA_REJECTIONS:
                self._back_off_namespaces(letter)
            elif isinstance(outcome, Unknown) or (
                isinstance(outcome, Refused) and outcome.reason in TRANSIENT_REJECTIONS
            ):
                self._pause_until = self._peer.now() + PAUSE_S
            else:
                self._settle(letter, outcome)

        self._peer.submitter.submit(letter.tasks, now + SEND_TIMEOUT_S, answered)

    def _can_send(self, letter: OutboxEntry, now: float) -> bool:
        if self._full_until and any(self._full_until.get(task.namespace, now) > now for task in letter.tasks):
            return False
        return not self._peer.island.holds_back(letter.ids)

    def _back_off_namespaces(self, letter: OutboxEntry) -> None:
        now = self._peer.now()
        self._full_until = {name: until for name, until in self._full_until.items() if until > now}
        self._full_until.update({task.namespace: now + PAUSE_S for task in letter.tasks})

    def wake_at(self) -> float:
        return self._pause_until if self._waiting and not self._sending else float("inf")

    def mark_reconciled(self, tasks: Collection[TaskId]) -> None:
        """The cluster has these, under their own ids: an island had run them, and it was told."""
        self._reconciled.update([task for task in tasks if task in self._tasks])
        if not self._reconciled:
            return
        for number in list(self._waiting):
            letter = self.entries[number]
            if number != self._sending and self._reconciled.issuperset(letter.ids):
                self._settle(letter, Done(list(letter.ids)))

    def _settle(self, letter: OutboxEntry, outcome: Done | Refused) -> None:
        self._peer.ports.failpoints.hit("letter.taken")
        self._dequeue(letter)
        letter.tasks, letter.settled_ms = (), self._peer.ports.clock.wall_ms()
        if isinstance(outcome, Done):
            letter.state, letter.task_ids = "taken", tuple(map(TaskId, outcome.value))
        else:
            letter.state, letter.reason = "refused", f"{outcome.reason}: {outcome.detail}"
        self._unsaved.append(letter.number)
        self._save()

    def _save(self) -> None:
        """What became of letters, a few at a time: thousands are settled at once after a long cut, and the log shares
        the disk. Until then a letter is sent again after a restart, and the answer is the same."""
        if self._saving or not self._unsaved:
            return
        ops: list[DiskOp] = []
        for number in [self._unsaved.popleft() for _ in range(min(SAVE_BATCH, len(self._unsaved)))]:
            letter = self.entries.get(number)
            if letter is not None:
                data = _encode_entry(letter)
                self._sizes[number] = len(data)
                ops += _write_entry(number, data)
        self._saving = True
        self._peer.raft.write_durably([*ops, *self._prune_delivered()], self._on_saved)

    def _on_saved(self) -> None:
        self._saving = False
        self._save()

    def _prune_delivered(self) -> list[DiskOp]:
        """Of those that were taken; what was refused waits for somebody to take note."""
        taken = deque(number for number, letter in self.entries.items() if letter.state == "taken")
        size, gone = sum([self._sizes[number] for number in taken]), []
        while len(taken) > MAX_DELIVERED or size > MAX_DELIVERED_BYTES:
            size -= self._sizes[taken[0]]
            gone += self._delete(taken.popleft())
        return gone

    def delete(self, number: int) -> bool:
        """Somebody has taken note, or does not want it any more. False: there is none, or it is on its way."""
        letter = self.entries.get(number)
        if letter is None or self._sending == number:
            return False
        if letter.state == "waiting":
            if number not in self._waiting or self._peer.island.holds_back(letter.ids):
                return False  # its answer is still to come, or an island deals with it
            self._dequeue(letter)
        self._peer.raft.write_durably(self._delete(number), _noop)
        return True

    def _delete(self, number: int) -> list[DiskOp]:
        del self.entries[number], self._sizes[number]
        remembered = _write_atomically(LAST, str(number).encode()) if number == self._last else []
        return [*remembered, Remove(_name(number))]


def _name(number: int) -> str:
    return f"{PREFIX}{number:012}"


def _write_entry(number: int, data: bytes) -> list[DiskOp]:
    return _write_atomically(_name(number), data)


def _write_atomically(name: str, data: bytes) -> list[DiskOp]:
    """As a whole or not at all."""
    return [Create(f"{name}.tmp", 0), Write(f"{name}.tmp", 0, data), Sync(f"{name}.tmp"), Rename(f"{name}.tmp", name)]


def _encode_entry(letter: OutboxEntry) -> bytes:
    payload = msgspec.msgpack.encode(letter)
    return MAGIC + crc32(payload).to_bytes(4, "little") + payload


def _decode_entry(data: bytes) -> OutboxEntry | None:
    payload = data[len(MAGIC) + 4 :]
    if not data.startswith(MAGIC) or crc32(payload) != int.from_bytes(data[len(MAGIC) : len(MAGIC) + 4], "little"):
        return None
    try:
        return _decode(payload)
    except (msgspec.MsgspecError, ValueError):
        return None


_decode = msgspec.msgpack.Decoder(OutboxEntry).decode


def _noop() -> None:
    """It is written down, and nobody waits for that."""
