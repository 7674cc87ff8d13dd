"""Islands that come back, for random traffic: with news, repetitions, and what the cluster knows better."""

from random import Random

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import (
    OfflineResult,
    Reconcile,
    ResolveConflict,
    SetError,
    SetResult,
    StageTasks,
)
from quorate.consensus.protocol.commands.reconciliation import ConflictResolution
from quorate.scheduling.model.options import Compensation, IslandOptions, OnConflict
from quorate.scheduling.model.task import NewTask, TaskError, TaskOptions
from tests.consensus.fsm.harness import id_of
from tests.consensus.fsm.reconciliation.helpers import episode, offline_result, stamp

RULES: tuple[OnConflict, ...] = ("keep_majority", "keep_first", "keep_latest", "merge", "compensate", "ask")
VERDICTS: tuple[ConflictResolution, ...] = ("cluster", "island", "merge", "undo")
UNDO = Compensation("g", b"{}", retries=1)


def reconcile_command(chance: Random, machine: StateMachine, last: int) -> Reconcile | ResolveConflict:
    """`last`: the number of the newest task."""
    open_ones = [one for one in machine.reconciliation.conflicts() if not one.outcome]
    if open_ones and chance.random() < 0.2:
        return ResolveConflict(chance.choice(open_ones).number, chance.choice(VERDICTS))
    of = episode(chance.choice("abc"), chance.randrange(6))
    known = machine.reconciliation.episode((of.peer, of.started_ms))
    first = max(0, (known.uploaded if known is not None else 0) - chance.choice((0, 0, 1)))
    deeds = tuple([_offline_result(chance, machine, last, nth) for nth in range(chance.choice((0, 1, 3)))])
    looked_at = machine.index - chance.choice((0, 0, 0, 9))
    return Reconcile(of, first, deeds, chance.random() < 0.3, looked_at)


def _offline_result(chance: Random, machine: StateMachine, last: int, nth: int) -> OfflineResult:
    """Mostly of a task that there is, live or ended; else of one that an island has accepted."""
    peer, ended = chance.choice("abc"), chance.randrange(100_000)
    ops = _ops(chance, machine, last, nth)
    name = id_of(chance.randrange(max(0, last - 20), last + 1))
    task = machine.tasks.get(name)
    if chance.random() < 0.5:
        fence = task.fence if task is not None else chance.randrange(machine.end_seq + 2)
        done = offline_result(last, *ops, fence=fence + 1 - chance.choice((1, 1, 0)), peer=peer, ended=ended)
        return OfflineResult(
            name, None, done.fence, peer, chance.choice((1, 2)), stamp(ended - 9), stamp(ended), done.ops
        )
    new = NewTask(
        id_of(1_000_000 + machine.index * 10 + nth),
        "h",
        b"{}",
        key=f"k{chance.randrange(40)}",
        options=TaskOptions(island=IslandOptions(on_conflict=chance.choice(RULES), merge="h", undo=UNDO)),
    )
    return offline_result(new, *ops, peer=peer, ended=ended)


def _ops(chance: Random, machine: StateMachine, last: int, nth: int) -> tuple[SetResult | SetError | StageTasks, ...]:
    kind = chance.random()
    if kind < 0.2:
        return (SetError(TaskError("Broken", "there"), chance.choice((None, 0, 300))),)
    if kind < 0.3:
        staged = NewTask(id_of(2_000_000 + machine.index * 10 + nth), "g", b"{}", after=(id_of(last),))
        return StageTasks((staged,), machine.index), SetResult(b"4")
    return (SetResult(b"5"),)
