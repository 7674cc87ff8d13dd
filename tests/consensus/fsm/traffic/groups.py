"""The part of the random traffic that speaks of groups, bags and configurations."""

from collections.abc import Callable
from random import Random

import msgspec

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import (
    AddItems,
    CancelGroup,
    CloseGroup,
    Command,
    DeleteConfig,
    PutConfig,
    ResumeSaga,
    RetryGroup,
    RetryTask,
    Submit,
    SubmitGroup,
    TakeItem,
)
from quorate.scheduling.model import ulid
from quorate.scheduling.model.configs import TaskConfig
from quorate.scheduling.model.group import Mode, NewGroup, attach_group_key
from quorate.scheduling.model.options import Compensation
from quorate.scheduling.model.task import NewTask, Task, TaskId, TaskOptions
from tests.consensus.fsm.harness import START_MS

MODES: tuple[Mode, ...] = ("parallel", "sequential", "saga", "saga", "worker_pool")


def group_command(
    chance: Random, machine: StateMachine, tasks: Callable[[], tuple[NewTask, ...]], running: list[Task]
) -> Command:
    """`tasks`: makes new ones. `running`: those whose attempts could pull from a bag."""
    known = [group.id for group in machine.groups.newest(1 << 60)][:5]
    group = chance.choice(known) if known and chance.random() < 0.95 else _id(len(machine.groups) + 1)
    parked = [one.id for one in machine.groups.newest(1 << 60) if one.phase == "parked"]
    if parked and chance.random() < 0.3:
        return ResumeSaga(chance.choice(parked), chance.random() < 0.5)
    match chance.choice("ggggaxlrrpbttttccd"):
        case "g":
            return _submit(chance, machine, tasks())
        case "a":
            return Submit(_joining(chance, machine, group, tasks()), machine.index)
        case "x" | "l" as act:
            return CancelGroup(group, "enough") if act == "x" else CloseGroup(group)
        case "r":
            return RetryGroup(group, tuple(RetryTask(task) for task in machine.groups.unsuccessful(group, 5)))
        case "p":
            return ResumeSaga(group, chance.random() < 0.5)
        case "b":
            return AddItems(group, (b"1", b"2"))
        case "t" if running:
            return _take(chance, machine, running)
        case "c":
            says = TaskConfig(retries=chance.randrange(3), active=chance.random() < 0.6)
            return PutConfig(chance.choice(("c", "d")), says, expect=chance.choice((None, None, 0)))
    return DeleteConfig(chance.choice("cd"))


def _id(number: int) -> TaskId:
    return ulid.make(START_MS, (1 << 50) + number)


def _submit(chance: Random, machine: StateMachine, tasks: tuple[NewTask, ...]) -> Command:
    mode = chance.choice(MODES)
    group = NewGroup(
        _id(machine._store.now.groups + 1),
        mode,
        key=chance.choice(("", f"g{chance.randrange(9)}")),
        max_parallel=chance.choice((0, 0, 1)),
        tolerance_percent=chance.choice((0, 50, 100)),
        open=chance.random() < 0.3,
        config=_reference(chance, machine),
    )
    items = (b"1", b"2", b"3") if mode == "worker_pool" else ()
    return SubmitGroup(
        group, attach_group_key(group, _joining(chance, machine, group.id, tasks)), machine.index, (), items
    )


def _joining(chance: Random, machine: StateMachine, group: TaskId, tasks: tuple[NewTask, ...]) -> tuple[NewTask, ...]:
    return tuple(_member(chance, machine, group, task) for task in tasks)


def _member(chance: Random, machine: StateMachine, group: TaskId, task: NewTask) -> NewTask:
    after = tuple(one for one in task.after if one in machine.tasks or one in machine.tombstones)
    undo = Compensation(chance.choice("hg"), b"{}", (task.id,), 0) if chance.random() < 0.8 else None
    terms = TaskOptions(
        group=group, stage="step", compensate=undo, after_any=after[:1], config=_reference(chance, machine)
    )
    return msgspec.structs.replace(task, key="", after=after, options=terms)


def _reference(chance: Random, machine: StateMachine) -> str:
    known = machine.configs.get("c")
    if known is None or chance.random() < 0.8:
        return ""
    return chance.choice((known.reference, known.reference, "c@1", "nobody@1"))


def _take(chance: Random, machine: StateMachine, running: list[Task]) -> Command:
    workers = [task for task in running if task.options is not None and task.options.group] or running
    task = chance.choice(sorted(workers, key=lambda task: task.seq))
    held = machine._store.group_index.taken.get(task.id, 0)
    return TakeItem(task.id, task.fence - (chance.random() < 0.05), chance.choice((held, held, 0)))
