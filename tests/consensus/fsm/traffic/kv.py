"""Random changes of kept values and checkpoints, right and wrong ones, for `traffic.py`."""

from random import Random

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import (
    ChangeValue,
    Command,
    FinishOp,
    RejectCheckpoint,
    RestoreCheckpoint,
    SaveCheckpoint,
)
from quorate.scheduling.model.effects import Checkpoint, CustomEvent, DeleteValue, PutValue, StagedArrival, checksum_of
from quorate.scheduling.model.task import Task, TaskId


def kv_command(chance: Random, machine: StateMachine, running: list[Task], some: TaskId) -> Command:
    """Of any kind; `running`: tasks with an attempt, `some`: any id."""
    kind = chance.choice("vvvssssrrcc")
    if kind == "v":
        return ChangeValue(change(chance, machine), chance.choice(("alice", "bob")))
    if kind == "c" or not running:
        kept = sorted(machine._store.checkpoints.records)
        return RestoreCheckpoint(chance.choice((some, *kept[-3:])), chance.randrange(1, 5))
    saved = [task for task in running if machine.kv.checkpoints(task.id) is not None]
    task = chance.choice(saved if saved and kind == "r" else running)
    fence = task.fence - (chance.random() < 0.1)
    if kind == "s":
        return SaveCheckpoint(task.id, fence, checkpoint(chance))
    record = machine.kv.checkpoints(task.id)
    return RejectCheckpoint(task.id, fence, 1 if record is None else record.last, "checksum")


def staged_effects(chance: Random, machine: StateMachine) -> tuple[FinishOp, ...]:
    made: list[FinishOp] = [change(chance, machine) for _ in range(chance.choice((0, 1, 3)))]
    if chance.random() < 0.3:
        made.append(checkpoint(chance))
    if chance.random() < 0.5 or not made:
        made.append(CustomEvent("paid", chance.choice(("", '{"cents":5}'))))
    if machine.index % 3 == 0:  # not by chance, which is for the tasks
        made.append(StagedArrival("latch", "default", "gate", "attempt", 3, 9_000, "shrink", "once", 100))
    return tuple(made)


def change(chance: Random, machine: StateMachine) -> PutValue | DeleteValue:
    namespace, key = chance.choice(("default", "shop")), f"k{chance.randrange(6)}"
    record = machine.kv.value(namespace, key)
    version = 0 if record is None else record.version
    expect = chance.choice((None, version, version, version + 1))
    if chance.random() < 0.3:
        return DeleteValue(namespace, key, expect)
    return PutValue(namespace, key, b'"%s"' % (b"x" * chance.choice((1, 20))), expect)


def checkpoint(chance: Random) -> Checkpoint:
    state = b"[%d]" % chance.randrange(1_000)
    return Checkpoint(state, checksum_of(state if chance.random() < 0.95 else b"other"))
