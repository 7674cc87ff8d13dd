"""Chooses the actions of a seed, and turns their commands into log entries.

Invariant: an action keeps no state of its own. It reads the state machine and the history as a peer would, so it can
continue any log, also one from which steps were removed.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from random import Random
from types import SimpleNamespace
from typing import Any, NamedTuple, TypeVar

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm import ApplyResult, StateMachine
from quorate.consensus.fsm.codec import read_command
from quorate.consensus.fsm.history.retention import spans_of
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.commands.entry import Expiry, SessionCommand
from quorate.consensus.replica.history import find_task
from quorate.consensus.replica.replica import Replica
from quorate.netsim.rules import CheckedMachine
from quorate.netsim.world.history import SimHistory
from quorate.scheduling.messages import Detail
from quorate.scheduling.model.history import RetentionFloor
from quorate.scheduling.model.task import State, Task
from quorate.scheduling.model.types import TaskId
from tests.consensus.fsm.harness import LogHarness, encode, id_of

T = TypeVar("T")
Action = Callable[["Fuzzer"], None]
ACTIONS: list[tuple[Action, float, int]] = []
"""Each action, with its share of the seeds and its weight in those."""
THEMES: dict[str, tuple[str, ...]] = {
    "entities": (
        "signal with start", "signal", "update", "restarts", "noticing", "waiting", "cancel", "failure handler",
    ),
    "calls": (
        "calls", "raising", "cancelled calls", "cancel", "slow stop", "ignored calls", "restarts", "unsafe retries",
    ),
    "throttles": ("throttle", "other throttles", "calls", "deploy", "cancel", "failure handler", "cancelled calls"),
    "deploys": ("deploy", "calls", "holds", "worker faults", "release", "total timeout", "own options", "sleeping"),
    "graphs": ("dependencies", "batches", "strategy", "priority", "unique key", "debounce", "held", "staged batches"),
    "timers": ("total timeout", "deadline", "timeout", "expiry", "strategy", "release", "failure handler", "calls"),
    "history": (
        "set_limits", "history_ms", "failure_ms", "history_rows", "failure_bytes", "tenant", "purge", "idempotency key",
        "command keys", "retry_invalid", "calls", "late",
    ),
    "schedules": ("manage_schedule", "declared schedules", "deploy", "stop_peer", "set_clocks", "calls", "cancel"),
    "defaults": ("manage_schedule", "set_namespace", "retry policy", "configure", "deploy", "types", "calls", "labels"),
    "fairness": ("queues", "tenant", "priority", "twin", "set_namespace", "restore", "batches", "pause", "deadline"),
    "cleanups": ("signal", "cancel", "restarts", "calls", "cancelled calls", "throttle", "total timeout", "waiting"),
    "resumption": ("checkpoints", "choose_checkpoint", "manage_schedule", "configure", "staged batches", "late"),
    "staging": ("staged batches", "batches", "dependencies", "idempotency key", "unique key", "stop_peer", "purge"),
    "placement": ("resources", "placement", "priority", "stop_peer", "pause", "calls", "holds", "slow stop"),
    "large values": ("use_blobs", "few blobs", "checkpoints", "calls", "upload", "waiting", "late"),
    "anything": (),
}  # fmt: skip
"""Features that matter mostly in combination. Each seed has one theme, and uses most of its features."""
MAX_TRIES = 8
DENSITY_OF_GIVEN_LOG = 1.5
"""Other tests run only a few seeds, so each of them must fill many tables."""
ALWAYS = 4.0
"""A share that enables an action in every seed."""


def action(share: float, weight: int = 1) -> Callable[[Action], Action]:
    """Register an action. With a `share` of 1, about 40% of the seeds use it. It may propose any number of commands."""

    def register(function: Action) -> Action:
        ACTIONS.append((function, share, weight))
        return function

    return register


class NothingToDo(Exception):
    """Ends an action that has no suitable target, so that another one takes its turn."""


class Entry(msgspec.Struct):
    """A log entry, and what happens before it."""

    wait_ms: int = 0
    commands: list[c.Command] = []
    ops: list[c.Op] = []
    """Further operations, which their proposers have numbered themselves."""
    expiry: Expiry | None = None
    downtime_ms: int = 0
    """If set, a new leader appends the entry after this long without one."""
    jump_ms: int = 0
    """How far the clocks are set forward, or back if it is negative."""
    resends: bool = False
    """Whether it repeats the operations of the previous entry."""
    restores: bool = False
    """Whether the state machine is restored from a snapshot first."""
    recovers: bool = False
    """Whether the first entry of a recovered cluster comes first."""


class Applied(NamedTuple):
    entry: Entry
    outcomes: list[c.Applied | None]
    """The outcome of each command, or None if the proposer has rejected it."""
    result: ApplyResult
    problems: Sequence[Detail] = ()
    """Why each schedule has last skipped an occurrence."""


class FakeReplica:
    """What the lookups of a peer need."""

    find_record, find_records, find_record_at = Replica.find_record, Replica.find_records, Replica.find_record_at

    def __init__(self, log: LogHarness) -> None:
        self._log = log
        self.history = SimHistory(lambda *_: None)
        self.ports, self.settings = SimpleNamespace(history=self.history), SimpleNamespace(shard_map=None)

    @property
    def machine(self) -> StateMachine:
        return self._log.machine

    def find(self, task: TaskId) -> Task | None:
        return find_task(self.machine, self.history, task)

    def history_floor(self) -> RetentionFloor:
        return self.machine.history_floor()


class Fuzzer:
    """Generates and applies a random log. The rules check it, unless a `log` is given, which uses more features."""

    def __init__(self, seed: int, log: LogHarness | None = None) -> None:
        self.seed, self.rng, self.log = seed, Random(seed), log or LogHarness()
        if log is None:
            self.log.machine = CheckedMachine.copy(self.log.machine)
        self.replica: Any = FakeReplica(self.log)
        self.applied: list[Applied] = []
        self.tasks: dict[TaskId, None] = {}
        """Every task that has existed, oldest first."""
        self.ready_copies: dict[TaskId, Task] = {}
        """Each task as a reader has last seen it in the ready queue."""
        self.releases: list[c.PeerDescriptor] = []
        """The code with which peers have opened their sessions, oldest first."""
        self.is_draining = False
        """Whether the peers only try to finish their work."""
        self.entry = Entry()
        self.on_applied: Callable[[Applied], None] = lambda _: None
        self.theme = self.rng.choice(list(THEMES))
        self._density = self.rng.choice((0.2, 0.4, 0.6)) if log is None else DENSITY_OF_GIVEN_LOG
        self._draws: dict[str, float] = {}
        self._late: list[c.Command] = []
        self._ops: list[msgspec.Raw] = []
        self._steps = self._numbers = 0
        self._batch = self.rng.choice((1, 2, 4))
        enabled = [(each, weight) for each, share, weight in ACTIONS if self.has(each.__name__, share)]
        self._actions = [
            each for each, weight in enabled for _ in range(weight * self.choose(f"{each.__name__} rate", (1, 1, 3)))
        ]

    @property
    def machine(self) -> StateMachine:
        return self.log.machine

    def has(self, feature: str, share: float = 1.0) -> bool:
        """Return whether this seed uses a feature. The features do not affect each other's choice."""
        return self._draw(feature) < max(share * self._density, 0.75 * (feature in THEMES[self.theme]))

    def choose(self, setting: str, values: tuple[T, ...]) -> T:
        """Return the value that a setting has throughout this seed."""
        return values[int(self._draw(setting) * len(values))]

    def _draw(self, name: str) -> float:
        if name not in self._draws:
            self._draws[name] = Random(f"{self.seed} {name}").random()
        return self._draws[name]

    def maybe(self, feature: str, probability: float = 0.4, share: float = 1.0) -> bool:
        return not self.is_draining and self.has(feature, share) and self.rng.random() < probability

    def pick(self, items: Iterable[T]) -> T | None:
        choices = list(items)
        return self.rng.choice(choices) if choices else None

    def pick_task(self, is_preferred: Callable[[Task], object] = lambda _: True) -> TaskId:
        """Return a recent task, usually one with a property. It may have ended, or may never have existed."""
        recent = list(dict.fromkeys([*self.machine.tasks, *list(self.tasks)[-8:]]))
        preferred = [each for each in recent if (task := self._find_quickly(each)) and is_preferred(task)]
        if self.rng.random() < 0.1:
            return self.pick(recent) or id_of(0)
        if not preferred:
            raise NothingToDo
        return self.rng.choice(preferred)

    def _find_quickly(self, task: TaskId) -> Task | None:
        return self.machine.tasks.get(task) or self.replica.history.find(task)

    def number(self) -> int:
        """Return an unused number. It does not change if other steps are removed."""
        self._numbers += 1
        return self._steps * 100 + self._numbers

    def propose(self, command: c.Command) -> None:
        """Add a command to the next entry, or delay it until what its proposer has read may be out of date."""
        (self._late if self.maybe("late", 0.15) else self.entry.commands).append(command)

    def step(self, *, is_skipped: bool = False) -> None:
        """Run a few actions and apply their entry. Skipping a step barely changes the choices of the later ones."""
        self._steps, self._numbers = self._steps + 1, 0
        self.rng.seed(self.seed << 16 | self._steps)
        for _ in range(0 if is_skipped else MAX_TRIES):
            with suppress(NothingToDo):
                self.rng.choice(self._actions)(self)
            if len(self.entry.commands) + bool(self.entry.wait_ms) >= self._batch:
                break
        if self._late and not is_skipped and self.rng.random() < 0.3:
            self.entry.commands.append(self._late.pop(self.rng.randrange(len(self._late))))
        if self.entry != Entry():
            self.commit()

    def commit(self, entry: Entry | None = None) -> None:
        """Apply an entry, by default the one that the actions have filled."""
        log = self.log
        entry, self.entry = entry or self.entry, Entry()
        self.applied.append(Applied(entry, [], ApplyResult()))
        if entry.restores and isinstance(log.machine, CheckedMachine):  # The owner of another log may be watching it.
            log.machine = CheckedMachine.copy(log.machine)
        if entry.recovers:
            log.recover()
            self._record(log.changes[-1])
        log.elapsed += entry.wait_ms + 1
        log.wall_ms += entry.wait_ms + 1 + entry.downtime_ms + max(0, entry.jump_ms)
        clocks = log.machine.adjustments
        clocks = replace(
            clocks,
            downtime_ms=clocks.downtime_ms + entry.downtime_ms,
            setback_ms=clocks.setback_ms - min(0, entry.jump_ms),
        )
        proposers = [
            (each.peer, each.incarnation) if isinstance(each, SessionCommand) else ("client", 1)
            for each in entry.commands
        ]
        ops = [log.op(command, *proposer) for command, proposer in zip(entry.commands, proposers, strict=True)]
        decoded = [msgspec.msgpack.decode(op, type=c.Op) for op in ops]
        valid = [op for op, each in zip(ops, decoded, strict=True) if read_command(each.command)]
        self._ops = self._ops * entry.resends + valid + [msgspec.Raw(encode(op)) for op in entry.ops]
        data = c.LogEntry(log.elapsed, log.wall_ms << 16, entry.downtime_ms > 0, self._ops, entry.expiry, clocks)
        result = log.raw(encode(data))
        self._record(result)
        times = log.machine.scheduling_ms, log.machine.age
        assert times == (log.wall_ms - clocks.setback_ms, log.elapsed + clocks.downtime_ms), "the clocks are wrong"
        outcomes = {(peer, incarnation, number): outcome for peer, incarnation, number, outcome in result.results}
        problems = [each.problem for each in log.machine.schedules.records.values()]
        self.applied[-1] = Applied(
            entry, [outcomes.get((op.peer, op.incarnation, op.number)) for op in decoded], result, problems
        )
        self.on_applied(self.applied[-1])

    def _record(self, result: ApplyResult) -> None:
        self.replica.history.append(self.machine.index, result.history_rows)
        if result.purged:
            self.replica.history.purge(spans_of(sorted(result.purged)))
        self.ready_copies |= {
            task.id: replace(task) for task in self.machine.tasks.values() if task.state is State.READY
        }
        self.tasks |= {event.task: None for event in result.events if event.kind == "submitted"}  # type: ignore[union-attr]


def generate_log(seed: int, steps: int = 300, log: LogHarness | None = None) -> LogHarness:
    """Return a random log for a test of another subject."""
    fuzzer = Fuzzer(seed, log or LogHarness())
    for _ in range(steps):
        fuzzer.step()
    return fuzzer.log


@action(ALWAYS)
def wait(fuzzer: Fuzzer) -> None:
    """Let time pass, often until just before or exactly when the next timer is due."""
    if fuzzer.entry.wait_ms:
        return
    due, _ = fuzzer.machine.next_due()
    longest = fuzzer.choose("longest wait", (1_000, 3_000, 17_000, 17_000, 70_000))
    choices = [100, 300, 300, 1_000, longest]
    if due is not None and 2 < due - fuzzer.log.elapsed < longest:
        choices += [due - fuzzer.log.elapsed - 1, due - fuzzer.log.elapsed - 2]
    fuzzer.entry.wait_ms += fuzzer.rng.choice(choices)


@action(0.4)
def change_leader(fuzzer: Fuzzer) -> None:
    fuzzer.entry.downtime_ms = fuzzer.rng.choice((1, 500, 20_000))


@action(0.2)
def set_clocks(fuzzer: Fuzzer) -> None:
    fuzzer.entry.jump_ms = fuzzer.rng.choice((-30_000, -700, 700, 30_000))


@action(0.4)
def resend(fuzzer: Fuzzer) -> None:
    fuzzer.entry.resends = True


@action(0.3)
def restore(fuzzer: Fuzzer) -> None:
    if fuzzer.rng.random() < 0.3:
        fuzzer.entry.restores, fuzzer.entry.recovers = True, fuzzer.rng.random() < 0.5
