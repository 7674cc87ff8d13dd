"""Generates random valid and invalid commands for key-value entries and checkpoints."""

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


def kv_command(rng: Random, machine: StateMachine, running: list[Task], any_task: TaskId) -> Command:
    """Return a random key-value or checkpoint command."""
    kind = rng.choice("vvvssssrrcc")
    if kind == "v":
        return ChangeValue(change(rng, machine), rng.choice(("alice", "bob")))
    if kind == "c" or not running:
        checkpointed = sorted(machine._store.checkpoints.records)
        return RestoreCheckpoint(rng.choice((any_task, *checkpointed[-3:])), rng.randrange(1, 5))
    saved = [task for task in running if machine.kv.checkpoints(task.id) is not None]
    task = rng.choice(saved if saved and kind == "r" else running)
    fence = task.fence - (rng.random() < 0.1)
    if kind == "s":
        return SaveCheckpoint(task.id, fence, checkpoint(rng))
    record = machine.kv.checkpoints(task.id)
    return RejectCheckpoint(task.id, fence, 1 if record is None else record.last, "checksum")


def staged_effects(rng: Random, machine: StateMachine) -> tuple[FinishOp, ...]:
    effects: list[FinishOp] = [change(rng, machine) for _ in range(rng.choice((0, 1, 3)))]
    if rng.random() < 0.3:
        effects.append(checkpoint(rng))
    if rng.random() < 0.5 or not effects:
        effects.append(CustomEvent("paid", rng.choice(("", '{"cents":5}'))))
    if machine.index % 3 == 0:  # Drawing from `rng` here would change which tasks each existing seed generates.
        effects.append(StagedArrival("default", "gate", "attempt", 3, 9_000, "shrink", "once", 100))
    return tuple(effects)


def change(rng: Random, machine: StateMachine) -> PutValue | DeleteValue:
    namespace, key = rng.choice(("default", "shop")), f"k{rng.randrange(6)}"
    record = machine.kv.value(namespace, key)
    version = 0 if record is None else record.version
    expect = rng.choice((None, version, version, version + 1))
    if rng.random() < 0.3:
        return DeleteValue(namespace, key, expect)
    return PutValue(namespace, key, b'"%s"' % (b"x" * rng.choice((1, 20))), expect)


def checkpoint(rng: Random) -> Checkpoint:
    state = b"[%d]" % rng.randrange(1_000)
    return Checkpoint(state, checksum_of(state if rng.random() < 0.95 else b"other"))
