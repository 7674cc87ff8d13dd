"""Generates random uploads of results produced during a network partition, including duplicates and conflicts."""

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
from quorate.scheduling.model.limits import ConflictResolution
from quorate.scheduling.model.options import Compensation, OnConflict, PartitionOptions
from quorate.scheduling.model.task import NewTask, TaskError, TaskOptions
from tests.consensus.fsm.harness import id_of
from tests.consensus.fsm.reconciliation.builders import episode, offline_result, stamp

RULES: tuple[OnConflict, ...] = ("keep_majority", "keep_first", "keep_latest", "merge", "compensate", "ask")
VERDICTS: tuple[ConflictResolution, ...] = ("cluster", "island", "merge", "compensate")
UNDO = Compensation("g", b"{}", retries=1)


def reconcile_command(rng: Random, machine: StateMachine, last: int) -> Reconcile | ResolveConflict:
    """Return a random command that uploads results from a minority partition or resolves a conflict between results.

    `last` is the number of the most recently submitted task.
    """
    unresolved = [conflict for conflict in machine.reconciliation.conflicts() if not conflict.outcome]
    if unresolved and rng.random() < 0.2:
        return ResolveConflict(rng.choice(unresolved).number, rng.choice(VERDICTS))
    partition = episode(rng.choice("abc"), rng.randrange(6))
    known = machine.reconciliation.episode((partition.peer, partition.started_ms))
    first = max(0, (known.uploaded if known is not None else 0) - rng.choice((0, 0, 1)))
    results = tuple([_offline_result(rng, machine, last, nth) for nth in range(rng.choice((0, 1, 3)))])
    lookup_index = machine.index - rng.choice((0, 0, 0, 9))
    return Reconcile(partition, first, results, rng.random() < 0.3, lookup_index)


def _offline_result(rng: Random, machine: StateMachine, last: int, nth: int) -> OfflineResult:
    """Return a result from a minority partition, for a recent existing task or one submitted during the partition."""
    peer, ended = rng.choice("abc"), rng.randrange(100_000)
    ops = _ops(rng, machine, last, nth)
    name = id_of(rng.randrange(max(0, last - 20), last + 1))
    task = machine.tasks.get(name)
    if rng.random() < 0.5:
        fence = task.fence if task is not None else rng.randrange(machine.end_seq + 2)
        done = offline_result(last, *ops, fence=fence + 1 - rng.choice((1, 1, 0)), peer=peer, ended=ended)
        return OfflineResult(name, None, done.fence, peer, rng.choice((1, 2)), stamp(ended - 9), stamp(ended), done.ops)
    new = NewTask(
        id_of(1_000_000 + machine.index * 10 + nth),
        "h",
        b"{}",
        key=f"k{rng.randrange(40)}",
        options=TaskOptions(partition=PartitionOptions(on_conflict=rng.choice(RULES), merge="h", compensation=UNDO)),
    )
    return offline_result(new, *ops, peer=peer, ended=ended)


def _ops(rng: Random, machine: StateMachine, last: int, nth: int) -> tuple[SetResult | SetError | StageTasks, ...]:
    kind = rng.random()
    if kind < 0.2:
        return (SetError(TaskError("Broken", "there"), rng.choice((None, 0, 300))),)
    if kind < 0.3:
        staged = NewTask(id_of(2_000_000 + machine.index * 10 + nth), "g", b"{}", after=(id_of(last),))
        return StageTasks((staged,), machine.index), SetResult(b"4")
    return (SetResult(b"5"),)
