"""Generates random commands for groups, work queues and task configs."""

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
    rng: Random, machine: StateMachine, tasks: Callable[[], tuple[NewTask, ...]], running: list[Task]
) -> Command:
    """Return a random command for a task group, a work queue or a task config.

    `tasks` is a function that creates new tasks. `running` lists the running tasks, which may take items from a work
    queue.
    """
    known = [group.id for group in machine.groups.newest(1 << 60)][:5]
    group = rng.choice(known) if known and rng.random() < 0.95 else _id(len(machine.groups) + 1)
    parked = [other.id for other in machine.groups.newest(1 << 60) if other.phase == "parked"]
    if parked and rng.random() < 0.3:
        return ResumeSaga(rng.choice(parked), rng.random() < 0.5)
    match rng.choice("ggggaxlrrpbttttccd"):
        case "g":
            return _submit(rng, machine, tasks())
        case "a":
            return Submit(_joining(rng, machine, group, tasks()), machine.index)
        case "x" | "l" as action:
            return CancelGroup(group, "enough") if action == "x" else CloseGroup(group)
        case "r":
            return RetryGroup(group, tuple(RetryTask(task) for task in machine.groups.unsuccessful(group, 5)))
        case "p":
            return ResumeSaga(group, rng.random() < 0.5)
        case "b":
            return AddItems(group, (b"1", b"2"))
        case "t" if running:
            return _take(rng, machine, running)
        case "c":
            config = TaskConfig(retries=rng.randrange(3), active=rng.random() < 0.6)
            return PutConfig(rng.choice(("c", "d")), config, expect=rng.choice((None, None, 0)))
    return DeleteConfig(rng.choice("cd"))


def _id(number: int) -> TaskId:
    return ulid.make(START_MS, (1 << 50) + number)


def _submit(rng: Random, machine: StateMachine, tasks: tuple[NewTask, ...]) -> Command:
    mode = rng.choice(MODES)
    group = NewGroup(
        _id(machine._store.now.groups + 1),
        mode,
        key=rng.choice(("", f"g{rng.randrange(9)}")),
        max_parallel=rng.choice((0, 0, 1)),
        tolerance_percent=rng.choice((0, 50, 100)),
        open=rng.random() < 0.3,
        config=_reference(rng, machine),
    )
    items = (b"1", b"2", b"3") if mode == "worker_pool" else ()
    return SubmitGroup(
        group, attach_group_key(group, _joining(rng, machine, group.id, tasks)), machine.index, (), items
    )


def _joining(rng: Random, machine: StateMachine, group: TaskId, tasks: tuple[NewTask, ...]) -> tuple[NewTask, ...]:
    return tuple(_member(rng, machine, group, task) for task in tasks)


def _member(rng: Random, machine: StateMachine, group: TaskId, task: NewTask) -> NewTask:
    after = tuple(other for other in task.after if other in machine.tasks or other in machine.tombstones)
    compensation = Compensation(rng.choice("hg"), b"{}", (task.id,), 0) if rng.random() < 0.8 else None
    options = TaskOptions(
        group=group, stage="step", compensate=compensation, after_any=after[:1], config=_reference(rng, machine)
    )
    return msgspec.structs.replace(task, key="", after=after, options=options)


def _reference(rng: Random, machine: StateMachine) -> str:
    known = machine.configs.get("c")
    if known is None or rng.random() < 0.8:
        return ""
    return rng.choice((known.reference, known.reference, "c@1", "unknown@1"))


def _take(rng: Random, machine: StateMachine, running: list[Task]) -> Command:
    workers = [task for task in running if task.options is not None and task.options.group] or running
    task = rng.choice(sorted(workers, key=lambda task: task.seq))
    held = machine._store.group_index.taken.get(task.id, 0)
    return TakeItem(task.id, task.fence - (rng.random() < 0.05), rng.choice((held, held, 0)))
