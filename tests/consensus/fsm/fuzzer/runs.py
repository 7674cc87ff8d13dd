"""Runs a seed or a recorded log to its end, and reduces a failure to a test.

Besides the rules, a run checks that snapshots and rejected commands change nothing, that all indexes can be rebuilt,
that every task can end, and that nothing remains of it after its retention.
"""

import re
import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from enum import Enum
from functools import cache, partial
from importlib import import_module
from random import Random
from types import ModuleType
from typing import NamedTuple, TypeVar

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm import ApplyResult
from quorate.consensus.fsm.codec import read_entry
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.commands.entry import AttemptCommand, Expiry, SessionRef
from quorate.consensus.replica.lookup import look_up_retry
from quorate.scheduling.model.lifecycle import is_held
from quorate.scheduling.model.task import State
from tests.consensus.fsm.fuzzer import cluster, islands, peers, settings
from tests.consensus.fsm.fuzzer.fuzzer import Applied, Entry, Fuzzer, NothingToDo
from tests.consensus.fsm.harness import check_invariants, content, copy_of, encode, id_of

T = TypeVar("T")
STEPS = 150
DAY_MS = 86_400_000
READERS = "quorate.consensus.fsm", "quorate.netsim.rules", "quorate.scheduling.model"
"""The packages in which a constant is shrunk."""
NO_EFFECT = encode(c.CloseClientSession("unknown"))
SMALL_CONSTANTS: dict[str, tuple[float, tuple[int, ...]]] = {
    "coordination.barriers.MAX_ARRIVALS": (0.1, (3,)),
    "coordination.barriers.MAX_GENERATIONS": (0.1, (2,)),
    "coordination.barriers.MAX_RECENT_KEYS": (0.3, (2,)),
    "coordination.locks.BREAK_RETENTION_MS": (0.5, (900,)),
    "coordination.locks.MAX_PRIMITIVES": (0.1, (2,)),
    "coordination.locks.MAX_REENTRANCY": (0.4, (2,)),
    "coordination.locks.MAX_REVOKED": (0.3, (1,)),
    "coordination.locks.MAX_TICKETS": (0.1, (4,)),
    "coordination.locks.MAX_WAITING": (0.15, (2,)),
    "coordination.sessions.MAX_CLIENT_SESSIONS": (0.1, (2,)),
    "coordination.votes.MAX_VOTES": (0.3, (1,)),
    "history.archive.PART_BYTES": (0.25, (150,)),
    "history.retention.BLOCKS": (0.25, (2,)),
    "housekeeping.BUDGET": (0.4, (1, 2, 4)),
    "lifecycle.peer_failures.MAX_RECORDS": (0.2, (1, 2)),
    "proposal_dedup.MAX_PROPOSERS": (0.1, (4,)),
    "proposal_dedup.WINDOW": (0.5, (3,)),
    "reconciliation.conflicts.CONFLICTS_MAX": (0.25, (2,)),
    "reconciliation.episodes.MAX_EPISODES": (0.2, (2,)),
    "records.coordination.MAX_PER_ATTEMPT": (0.3, (1, 2)),
    "records.core.PURGED_BLOCK_SIZE": (0.25, (8,)),
    "records.sorted_index.MAX_HEAD_SIZE": (0.25, (2,)),
    "resources.blobs.ERASURE_UPLOAD_MS": (0.7, (500,)),
    "resources.blobs.UPLOAD_MS": (0.7, (2_000,)),
    "resources.builds.MAX_UNUSED_BUILDS": (0.5, (1,)),
    "resources.configs.CONFIGS_MAX": (0.2, (1,)),
    "resources.join_tokens.MAX_TOKENS": (0.4, (2,)),
    "resources.join_tokens.RETENTION_MS": (0.6, (1_500,)),
    "resources.kv.MAX_EVENT_BYTES": (0.3, (2,)),
    "resources.namespaces.MAX_NAMESPACES": (0.1, (1,)),
    "resources.namespaces.MAX_QUEUE_WEIGHTS": (0.3, (1,)),
    "resources.pauses.MAX_PAUSES": (0.2, (1,)),
    "resources.rollouts.MAX_ROLLOUTS": (0.2, (2,)),
    "resources.shards.MAX_GROUPS": (0.3, (2,)),
    "resources.shards.MAX_OWNER_RECORDS": (0.2, (1,)),
    "store.store.MAX_UNHASHED": (0.1, (1,)),
    "store.tables.PACK_ABOVE": (0.2, (1,)),
    "store.task_records.MAX_CACHED": (0.25, (1,)),
    "store.throttles.MAX_ADMITTED": (0.25, (1,)),
    "store.throttles.THROTTLES_MAX": (0.05, (1,)),
    "store.workflows.CHUNK_BYTES": (0.3, (60,)),
    "tasks.failures.SNOOZES_MAX": (0.3, (1,)),
    "tasks.leases.MAX_HANDLERS": (0.1, (5,)),
    "tasks.releases.MAX_UNUSED_RELEASES": (0.3, (1,)),
    "tasks.leases.MAX_SESSIONS": (0.02, (2,)),
    "tasks.schedules.MAX_LIVE": (0.3, (2,)),
    "tasks.schedules.MAX_SCHEDULES": (0.1, (1,)),
    "tasks.schedules.MAX_WAITING": (0.4, (1, 2)),
    "workflows.appends.MAX_DEPTH": (0.15, (2,)),
    "workflows.appends.MAX_UNFINISHED_CHILDREN": (0.15, (2,)),
    "workflows.backlogs.FIRST_PAGE_SIGNALS": (0.5, (1,)),
    "workflows.runs.DIVERGENCE_PATIENCE_MS": (0.5, (1_500,)),
}
"""The constants in `consensus.fsm` whose boundaries a few tasks cannot reach, with a share of the seeds and values."""
PERMANENT_TABLES = {
    "counters", "limits", "handlers", "sessions", "proposers", "proposal_results", "peer_losses", "failures",
    "run_times", "shares", "purged", "breakers", "configs", "values", "join_tokens", "rollouts", "shard", "owners",
    "releases",
}  # fmt: skip


@cache
def _list_importers(constant: str) -> tuple[str, list[ModuleType]]:
    path, _, name = f"quorate.consensus.fsm.{constant}".rpartition(".")
    value = getattr(import_module(path), name)
    modules = [module for key, module in sys.modules.items() if key.startswith(READERS)]
    # Unrelated constants have the same name in a few modules.
    return name, [module for module in modules if vars(module).get(name) is value]


@contextmanager
def shrunk(constants: Mapping[str, int]) -> Iterator[None]:
    saved = []
    for constant, value in constants.items():
        name, modules = _list_importers(constant)
        saved += [(module, name, getattr(module, name)) for module in modules]
        for module in modules:
            setattr(module, name, value)
    try:
        yield
    finally:
        for module, name, value in saved:
            setattr(module, name, value)


class Twin:
    """A second state machine that receives no rejected command of a client, and is often restored from a snapshot."""

    def __init__(self, fuzzer: Fuzzer) -> None:
        self._fuzzer, self._machine = fuzzer, copy_of(fuzzer.machine)

    def follow(self, _applied: Applied) -> None:
        log = self._fuzzer.log
        for index in range(self._machine.index + 1, len(log.entries) + 1):
            data, expected = log.entries[index - 1], log.changes[index - 1]
            if entry := read_entry(data):
                accepted = {
                    number
                    for peer, _, number, outcome in expected.results
                    if peer == "client" and isinstance(outcome, c.Done)
                }
                kept = [
                    op if op.peer != "client" or op.number in accepted else replace(op, command=NO_EFFECT)
                    for op in entry.ops
                ]
                ops = [msgspec.Raw(encode(op)) for op in kept]
                data = encode(
                    c.LogEntry(entry.elapsed, entry.stamp, entry.first_of_term, ops, entry.expiry, entry.adjustments)
                )
            actual = self._machine.apply(index, 1, data)
            assert _summarize(actual) == _summarize(expected), "a snapshot or a rejected command has changed the events"
        assert self._machine.next_due() == log.machine.next_due() or log.machine.tombstones, "a timer was lost"
        if len(log.entries) % 15 == 0:
            assert content(self._machine) == content(log.machine), (
                "a snapshot or a rejected command has changed the state"
            )
            self._machine = copy_of(self._machine)


def _summarize(result: ApplyResult) -> list[object]:
    return [(event.kind, getattr(event, "task", ""), getattr(event, "detail", "")) for event in result.events]


def _query(fuzzer: Fuzzer) -> None:
    """Check the indexes, and ask what the API and the metrics ask. A list may describe tasks that have ended since."""
    machine = fuzzer.machine
    check_invariants(machine)
    counts = {state: sum(each.get(state, 0) for each in machine.counts().values()) for state in State}
    assert counts == {state: sum(task.state is state for task in machine.tasks.values()) for state in State}
    assert sum(machine.count_by_blocking_reason().values()) <= counts[State.READY]
    for task in [task for task in machine.tasks.values() if task.state is State.READY]:
        machine.explain(task)
    for task in fuzzer.ready_copies.values():
        machine.blocking_reason(task)


def drain(fuzzer: Fuzzer) -> None:
    """Remove all obstacles. Every task must then end, and whatever it has left must expire."""
    fuzzer.is_draining, machine = True, fuzzer.machine
    for session in list(machine.sessions.values()):
        fuzzer.commit(Entry(expiry=Expiry(SessionRef(session.peer, session.opened_index))))
    commands = fuzzer.entry.commands
    commands.append(c.SetLimits(replace(settings.LIMITS, poison_limit=99)))
    commands += cluster.list_repairs(fuzzer)
    commands += [c.Resume(*scope) for scope in machine.pauses]  # type: ignore[arg-type]
    commands += [c.SetNamespace(name) for name in machine.namespaces]
    commands += [c.DeleteSchedule(*address) for address in machine.schedules.records]
    fuzzer.commit()
    for turn in range(1, 1_000):
        if not (machine.tasks or machine.stopping or machine.next_due()[0] == 0):
            break
        _help_tasks(fuzzer, turn)
        fuzzer.commit()
    assert not machine.tasks, f"some tasks never end: {[(task.id, task.state) for task in machine.tasks.values()]}"
    with shrunk({"housekeeping.BUDGET": 1_000}):
        fuzzer.commit(Entry(commands=islands.list_settlements(fuzzer)))
        while any(share.blocks for share in machine.history_shares.values()):
            due, _ = machine.next_due()
            assert due is not None, "an idle cluster never expires its history"
            assert due < 400 * DAY_MS, "the history outlasts its retention"
            fuzzer.commit(Entry(max(due - fuzzer.log.elapsed, 0) + DAY_MS // 2))
        for _ in range(3):
            fuzzer.commit(Entry(40 * DAY_MS))
    left = [name for name, table in machine._store.tables.items() if table.records and name not in PERMANENT_TABLES]
    assert not left, f"records remain in the tables {left}"
    assert not machine.live_bytes, "the size of the unfinished tasks does not return to 0"


def _help_tasks(fuzzer: Fuzzer, turn: int) -> None:
    machine, commands = fuzzer.machine, fuzzer.entry.commands
    fuzzer.rng.seed(turn)
    for task in machine.tasks.values():
        record = machine.workflows.get(task.id)
        if task.reason == "needs_intervention" and turn > 200:
            commands.append(c.Cancel(task.id, force=True))  # It waits for its caller's throttle after each release.
        elif is_held(task):
            commands.append(c.MakeReady(task.id))
        elif task.state is State.BLOCKED and record and not (task.pending_dependencies or any(record.awaited_children)):
            commands.append(c.SendSignal(task.id, "go", b"0"))
    for act in (peers.report_stops, peers.work, peers.work, peers.work, peers.claim):
        with suppress(NothingToDo):
            act(fuzzer)
    is_busy = any(task.state is State.RUNNING for task in machine.tasks.values())
    fuzzer.entry.wait_ms = 0 if is_busy or turn % 3 else 500 * turn


class Failure(NamedTuple):
    error: Exception
    entries: list[Entry]
    """The log up to the failure, or up to the drain if that has failed."""
    constants: dict[str, int]

    @property
    def signature(self) -> str:
        """The error without the numbers and IDs that change while a log is reduced."""
        return re.sub(r"[\dA-Z]{26}|\d+|\[.*", "", f"{type(self.error).__name__}: {self.error}")[:90]


def _run(fuzzer: Fuzzer, constants: dict[str, int], generate: Callable[[], None]) -> Failure | None:
    entries = None
    try:
        with shrunk(constants):
            generate()
            entries = [each.entry for each in fuzzer.applied]
            _query(fuzzer)
            drain(fuzzer)
    except Exception as error:  # noqa: BLE001 - any error is a finding
        return Failure(error, entries or [each.entry for each in fuzzer.applied], constants)
    return None


def play(seed: int, skipped: Collection[int] = (), observe: Callable[[Fuzzer], None] | None = None) -> Failure | None:
    """Run a seed without the `skipped` steps, and pass its fuzzer to `observe` at the end."""
    rng, fuzzer = Random(f"{seed} constants"), Fuzzer(seed)
    constants = {name: rng.choice(values) for name, (share, values) in SMALL_CONSTANTS.items() if rng.random() < share}
    audited = rng.randrange(STEPS)

    def generate() -> None:
        if fuzzer.has("twin", 0.4):
            fuzzer.on_applied = Twin(fuzzer).follow
        fuzzer.commit(Entry(commands=[c.SetLimits(settings.LIMITS)]))
        for step in range(STEPS):
            fuzzer.step(is_skipped=step in skipped)
            if step == audited:
                _query(fuzzer)

    failure = _run(fuzzer, constants, generate)
    if observe is not None:
        observe(fuzzer)
    return failure


def _renew(fuzzer: Fuzzer, command: c.Command) -> c.Command:
    """Adapt a command to a log from which earlier ones were removed, which changes tokens, indexes and rows."""
    machine = fuzzer.machine
    if isinstance(command, c.Claim):
        counts = {task.id: task.started_attempts for task in machine.tasks.values()}
        command = replace(command, tasks=tuple((task, counts[task]) for task, _ in command.tasks if task in counts))
    if isinstance(command, c.Claim | c.CloseSession) and (session := machine.sessions.get(command.peer)):
        return replace(command, incarnation=session.incarnation)
    task = fuzzer.replica.find(getattr(command, "task", ""))
    if isinstance(command, AttemptCommand) and task is not None:
        return replace(command, fence=task.fence)
    if isinstance(command, c.RetryTask) and task is not None:
        return look_up_retry(fuzzer.replica, task, command.choice, command.ended_by)
    return replace(command, lookup_index=machine.index) if isinstance(command, c.Submit) else command


def _replay(entries: Sequence[Entry], constants: dict[str, int], *, renews: bool = False) -> Failure | None:
    fuzzer = Fuzzer(0)

    def generate() -> None:
        fuzzer.on_applied = Twin(fuzzer).follow
        for entry in entries:
            fuzzer.commit(
                replace(entry, commands=[_renew(fuzzer, each) for each in entry.commands]) if renews else entry
            )

    return _run(fuzzer, constants, generate)


def replay(*entries: Entry, constants: dict[str, int] | None = None) -> None:
    """Apply a log with all checks, and raise the first error. A reduced failure is printed as a call of this."""
    if failure := _replay(entries, constants or {}):
        raise failure.error


def _minimize(items: list[T], fails: Callable[[list[T]], bool]) -> list[T]:
    """Remove ever smaller runs of items for as long as the rest fails (Zeller and Hildebrandt 2002)."""
    size = max(1, len(items) // 4)
    while size:
        for start in reversed(range(0, len(items), size)):
            if fails(rest := items[:start] + items[start + size :]):
                items = rest
        size //= 2
    return items


def reduce(seed: int, failure: Failure) -> Failure:
    """Remove steps of a seed, so that later actions adapt, and then parts of the resulting log."""
    best = failure

    def accept(candidate: Failure | None) -> bool:
        nonlocal best
        is_same = candidate is not None and candidate.signature == failure.signature
        best = candidate if candidate and is_same else best
        return is_same

    def fails(entries: list[Entry]) -> bool:
        return accept(_replay(entries, best.constants, renews=renews))

    def fails_with(position: int, commands: list[c.Command]) -> bool:
        return fails(
            [replace(each, commands=commands) if at == position else each for at, each in enumerate(best.entries)]
        )

    _minimize(list(range(STEPS)), lambda kept: accept(play(seed, set(range(STEPS)).difference(kept))))
    _minimize(list(best.constants.items()), lambda kept: accept(_replay(best.entries, dict(kept))))
    renews = accept(_replay(best.entries, best.constants, renews=True))
    for _ in range(2):
        _minimize(best.entries, fails)
        for position, entry in reversed(list(enumerate(best.entries))):
            _minimize(entry.commands, partial(fails_with, position))
    return best


def format_test(failure: Failure) -> str:
    """Return the source of a test that reproduces a failure."""
    names: set[tuple[str, str]] = {(__name__, "replay")}
    lines = [f"        {_format(entry, names)}," for entry in failure.entries]
    lines += [f"        constants={failure.constants},"] * bool(failure.constants)
    imports = [f"from {module} import {name}" for module, name in sorted(names)]
    return "\n".join([*imports, "", "", "def test_reduced_failure() -> None:", "    replay(", *lines, "    )"])


def _format(value: object, names: set[tuple[str, str]]) -> str:
    if isinstance(value, msgspec.Struct | Enum):
        names.add((type(value).__module__, type(value).__name__))
    if isinstance(value, Enum):
        return f"{type(value).__name__}.{value.name}"
    if isinstance(value, msgspec.Struct):
        parts = []
        for field in msgspec.structs.fields(value):
            item, has_factory = getattr(value, field.name), field.default_factory is not msgspec.NODEFAULT
            if field.required or (item != field.default and not (has_factory and not item)):
                parts.append(("" if field.required else f"{field.name}=") + _format(item, names))
        return f"{type(value).__name__}({', '.join(parts)})"
    if isinstance(value, list | tuple):
        items = ", ".join([_format(item, names) for item in value])
        return f"[{items}]" if isinstance(value, list) else f"({items}{',' * (len(value) == 1)})"
    if isinstance(value, dict):
        return "{" + ", ".join([f"{_format(key, names)}: {_format(item, names)}" for key, item in value.items()]) + "}"
    if isinstance(value, str) and (number := _task_numbers().get(value)) is not None:
        names.add((id_of.__module__, "id_of"))
        return f"id_of({number})"
    return repr(value)


@cache
def _task_numbers() -> dict[str, int]:
    return {id_of(number): number for number in range(100 * (STEPS + 1))}
