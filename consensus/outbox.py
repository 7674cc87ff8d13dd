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

from quorate.consensus.agenda import Agenda
from quorate.consensus.commands import Done, Outcome, Refused, Unknown
from quorate.consensus.ports import Create, Disk, DiskOp, Ports, Remove, Rename, Sync, Write
from quorate.consensus.proposer import Reply
from quorate.scheduling.task import NewTask, TaskId

PREFIX = "outbox-"
LAST = "outbox.last"
"""The greatest number that was given out, once its letter is gone."""
MAGIC = b"QRTOUTB1"
MAX_WAITING = 10_000
"""Requests."""
MAX_BYTES = 64 << 20
MAX_TAKEN = 10_000
"""Of those that the cluster has taken the last so many can be looked up, or fewer if they are large."""
MAX_TAKEN_BYTES = MAX_BYTES // 4
SAVED_AT_ONCE = 16
SEND_S = 10.0
PAUSE_S = 0.5
"""After a look, or a try, that came to nothing."""
FRESH_S = 1.0
"""Nothing is sent unless a leader, or a majority, was heard so lately."""
PASSING = frozenset(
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

FULL = frozenset({"quota", "quota_rate"})
"""Its namespace has enough for now: what else is for it waits, and holds up no other's."""

State = Literal["waiting", "taken", "refused", "unreadable"]


class Letter(msgspec.Struct, array_like=True):
    """One request in the outbox."""

    number: int
    accepted_ms: int
    """By this peer's wall clock, as the following one."""
    tasks: tuple[NewTask, ...]
    """None any more once it is settled."""
    ids: tuple[TaskId, ...]
    """Under which they were accepted here, and are known to the cluster unless their keys had been used elsewhere."""
    state: State = "waiting"
    settled_ms: int = 0
    became: tuple[TaskId, ...] = ()
    """In order: what they are in the cluster."""
    why: str = ""


class Raft(Protocol):
    @property
    def leader(self) -> str | None: ...

    @property
    def leader_contact(self) -> float: ...

    def extra_disk(self, ops: Sequence[DiskOp], done: Callable[[], None]) -> None: ...


class Submitting(Protocol):
    def submit(self, tasks: tuple[NewTask, ...], deadline: float, reply: Reply) -> None: ...


class Island(Protocol):
    """What may run here before the cluster has it."""

    def keeps(self, tasks: Iterable[TaskId]) -> bool:
        """Whether one of these must not go to the cluster now."""

    def accepted(self, tasks: Iterable[NewTask]) -> None: ...


class Surroundings(Protocol):
    agenda: Agenda

    @property
    def island(self) -> Island: ...

    @property
    def ports(self) -> Ports: ...

    @property
    def raft(self) -> Raft: ...

    @property
    def submitter(self) -> Submitting: ...

    def now(self) -> float: ...

    def refuses_submissions(self, reply: Reply) -> bool: ...


class Outbox:
    def __init__(self, peer: Surroundings) -> None:
        self._peer = peer
        self.letters: dict[int, Letter] = {}
        """By number, the oldest first."""
        self._sizes: dict[int, int] = {}
        self._waiting: list[int] = []
        self._tasks: dict[TaskId, NewTask] = {}
        """Of the letters that wait."""
        self._there: set[TaskId] = set()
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
        letter = _decoded(data) or Letter(number, 0, (), (), "unreadable", why="its file is damaged")
        self.letters[number], self._sizes[number] = letter, len(data)
        self._last = max(self._last, number)
        if letter.state == "waiting":
            self._wait(letter)

    def _wait(self, letter: Letter) -> None:
        self._waiting.append(letter.number)
        self._peer.agenda.call()
        self._tasks.update({task.id: task for task in letter.tasks})

    def _wait_no_more(self, letter: Letter) -> None:
        self._waiting.remove(letter.number)
        for task in letter.tasks:
            del self._tasks[task.id]
            self._there.discard(task.id)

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
        if self._peer.refuses_submissions(reply):
            return
        known = self._same(tasks)
        if known is not None:
            self._peer.raft.extra_disk([], lambda: reply(Done([str(known)]), 0))
            return
        keyed = tuple([task if task.key else msgspec.structs.replace(task, key=f"outbox/{task.id}") for task in tasks])
        ids = tuple([task.id for task in keyed])
        letter = Letter(self._last + 1, self._peer.ports.clock.wall_ms(), keyed, ids)
        data = _encoded(letter)
        if len(self._waiting) >= MAX_WAITING or self.size_bytes + len(data) > MAX_BYTES:
            detail = f"{len(self._waiting):,} requests wait in this peer's outbox, {self.size_bytes:,} bytes"
            reply(Refused("outbox_full", detail), 0)
            return
        self._last = letter.number
        self.letters[letter.number], self._sizes[letter.number] = letter, len(data)

        def durable() -> None:
            self._wait(letter)
            reply(Done([str(letter.number)]), 0)
            self._peer.island.accepted(letter.tasks)

        self._peer.ports.points.reach("letter.keep")
        self._peer.raft.extra_disk(_written(letter.number, data), durable)

    def _same(self, tasks: Sequence[NewTask]) -> int | None:
        """The letter that is the same request, sent again under its keys."""
        if not all(task.key for task in tasks):
            return None
        wish = [(task.namespace, task.key, task.digest) for task in tasks]
        for number in self._waiting:
            theirs = self.letters[number].tasks
            if theirs[0].key == tasks[0].key and [(one.namespace, one.key, one.digest) for one in theirs] == wish:
                return number
        return None

    # --- sending on ---------------------------------------------------------------------------------------------------
    def step(self, now: float) -> None:
        if self._sending or not self._waiting or now < self._pause_until:
            return
        if self._peer.raft.leader is None or now - self._peer.raft.leader_contact > FRESH_S:
            self._pause_until = now + PAUSE_S
            return
        number = next((number for number in self._waiting if self._may_go(self.letters[number], now)), None)
        if number is None:
            self._pause_until = now + PAUSE_S
            return
        letter = self.letters[number]
        self._sending = number

        def answered(outcome: Outcome, _index: int) -> None:
            self._sending = 0
            self._peer.agenda.call()
            if isinstance(outcome, Refused) and outcome.reason in FULL:
                self._is_full(letter)
            elif isinstance(outcome, Unknown) or (isinstance(outcome, Refused) and outcome.reason in PASSING):
                self._pause_until = self._peer.now() + PAUSE_S
            else:
                self._settle(letter, outcome)

        self._peer.submitter.submit(letter.tasks, now + SEND_S, answered)

    def _may_go(self, letter: Letter, now: float) -> bool:
        if self._full_until and any(self._full_until.get(task.namespace, now) > now for task in letter.tasks):
            return False
        return not self._peer.island.keeps(letter.ids)

    def _is_full(self, letter: Letter) -> None:
        now = self._peer.now()
        self._full_until = {name: until for name, until in self._full_until.items() if until > now}
        self._full_until.update({task.namespace: now + PAUSE_S for task in letter.tasks})

    def wake_at(self) -> float:
        return self._pause_until if self._waiting and not self._sending else float("inf")

    def are_taken(self, tasks: Collection[TaskId]) -> None:
        """The cluster has these, under their own ids: an island had run them, and it was told."""
        self._there.update([task for task in tasks if task in self._tasks])
        if not self._there:
            return
        for number in list(self._waiting):
            letter = self.letters[number]
            if number != self._sending and self._there.issuperset(letter.ids):
                self._settle(letter, Done(list(letter.ids)))

    def _settle(self, letter: Letter, outcome: Done | Refused) -> None:
        self._peer.ports.points.reach("letter.taken")
        self._wait_no_more(letter)
        letter.tasks, letter.settled_ms = (), self._peer.ports.clock.wall_ms()
        if isinstance(outcome, Done):
            letter.state, letter.became = "taken", tuple(map(TaskId, outcome.value))
        else:
            letter.state, letter.why = "refused", f"{outcome.reason}: {outcome.detail}"
        self._unsaved.append(letter.number)
        self._save()

    def _save(self) -> None:
        """What became of letters, a few at a time: thousands are settled at once after a long cut, and the log shares
        the disk. Until then a letter is sent again after a restart, and the answer is the same."""
        if self._saving or not self._unsaved:
            return
        ops: list[DiskOp] = []
        for number in [self._unsaved.popleft() for _ in range(min(SAVED_AT_ONCE, len(self._unsaved)))]:
            letter = self.letters.get(number)
            if letter is not None:
                data = _encoded(letter)
                self._sizes[number] = len(data)
                ops += _written(number, data)
        self._saving = True
        self._peer.raft.extra_disk([*ops, *self._forget_oldest()], self._saved)

    def _saved(self) -> None:
        self._saving = False
        self._save()

    def _forget_oldest(self) -> list[DiskOp]:
        """Of those that were taken; what was refused waits for somebody to take note."""
        taken = deque(number for number, letter in self.letters.items() if letter.state == "taken")
        size, gone = sum([self._sizes[number] for number in taken]), []
        while len(taken) > MAX_TAKEN or size > MAX_TAKEN_BYTES:
            size -= self._sizes[taken[0]]
            gone += self._forget(taken.popleft())
        return gone

    def forget(self, number: int) -> bool:
        """Somebody has taken note, or does not want it any more. False: there is none, or it is on its way."""
        letter = self.letters.get(number)
        if letter is None or self._sending == number:
            return False
        if letter.state == "waiting":
            if number not in self._waiting or self._peer.island.keeps(letter.ids):
                return False  # its answer is still to come, or an island deals with it
            self._wait_no_more(letter)
        self._peer.raft.extra_disk(self._forget(number), _nothing)
        return True

    def _forget(self, number: int) -> list[DiskOp]:
        del self.letters[number], self._sizes[number]
        remembered = _whole(LAST, str(number).encode()) if number == self._last else []
        return [*remembered, Remove(_name(number))]


def _name(number: int) -> str:
    return f"{PREFIX}{number:012}"


def _written(number: int, data: bytes) -> list[DiskOp]:
    return _whole(_name(number), data)


def _whole(name: str, data: bytes) -> list[DiskOp]:
    """As a whole or not at all."""
    return [Create(f"{name}.tmp", 0), Write(f"{name}.tmp", 0, data), Sync(f"{name}.tmp"), Rename(f"{name}.tmp", name)]


def _encoded(letter: Letter) -> bytes:
    payload = msgspec.msgpack.encode(letter)
    return MAGIC + crc32(payload).to_bytes(4, "little") + payload


def _decoded(data: bytes) -> Letter | None:
    payload = data[len(MAGIC) + 4 :]
    if not data.startswith(MAGIC) or crc32(payload) != int.from_bytes(data[len(MAGIC) : len(MAGIC) + 4], "little"):
        return None
    try:
        return _decode(payload)
    except (msgspec.MsgspecError, ValueError):
        return None


_decode = msgspec.msgpack.Decoder(Letter).decode


def _nothing() -> None:
    """It is written down, and nobody waits for that."""
