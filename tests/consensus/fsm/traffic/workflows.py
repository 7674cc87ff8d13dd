"""Generates the commands of workflows: appends, outcomes, signals and operator actions."""

from collections.abc import Callable
from random import Random
from typing import get_args

from msgspec.structs import replace

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import (
    AppendJournal,
    Cancel,
    Claim,
    Command,
    Finish,
    MakeReady,
    OutcomeOp,
    RetryTask,
    SendSignal,
    SetError,
    SetResult,
    StageTasks,
    Submit,
)
from quorate.consensus.protocol.commands.workflows import OutgoingSignal
from quorate.scheduling.model.journal import (
    AcceptCancel,
    CallCancelled,
    Called,
    Ended,
    Hold,
    Observed,
    Raised,
    Record,
    Replied,
    Restart,
    Signalled,
    Suspend,
    Tick,
    TimedOut,
    WorkflowStatus,
)
from quorate.scheduling.model.published import Publication
from quorate.scheduling.model.retries import RetryPoint
from quorate.scheduling.model.task import NewTask, StartSignal, State, Task, TaskError, TaskId, TaskOptions

RETRY_POINTS = (RetryPoint(), RetryPoint("ship", after_error=("notify",), completed=("charge",)))


def workflow_command(rng: Random, machine: StateMachine, new_task: Callable[[], NewTask]) -> Command:
    """Treat any task as a workflow, which it becomes with its first append."""
    running = [task for peer in sorted(machine.sessions) for task in machine.running_on(peer)]
    running.sort(key=lambda task: task.seq)
    known = sorted(machine._store.workflows.journals.records) or [TaskId("")]
    if running and rng.random() < 0.7:
        task = rng.choice([task for task in running if task.id in known] or running)
        length = machine.workflows.read(task.id, 1 << 20).length
        status = WorkflowStatus(rng.choice((length, length, 0)), {"go": rng.randrange(3)})
        if machine.index % 2:
            status = replace(status, awaited=("go", "stop"), undeclared_signals=("stop",))
        if machine.index % 3:
            publication = Publication(b"1" * (1 + machine.index % 4), (length, 0, 1, 0))
            status = replace(status, published={f"value-{machine.index % 2}": publication})
        if rng.random() < 0.6:
            return _append(rng, machine, task, status, new_task)
        return Finish(task.id, task.fence, (_outcome(rng, machine, status),))
    target = rng.choice([task for task in known if task in machine.tasks or task in machine.tombstones] or known)
    if (live := machine.tasks.get(target)) is not None and live.state is State.READY and machine.sessions:
        session = machine.sessions[rng.choice(sorted(machine.sessions))]
        return Claim(session.peer, session.incarnation, ((target, live.started_attempts),))
    signal = SendSignal(target, "go", b"1" * rng.choice((1, 3_000)))
    if machine.index % 5 == 0:
        return _signal_with_start(machine, new_task())
    if machine.index % 2:
        signal = replace(signal, update_key=f"update-{machine.index % 7}", lookup_index=machine.index)
    cancel = Cancel(target, "enough", force=rng.random() < 0.3)
    return rng.choice(
        (
            signal,
            signal,
            cancel,
            MakeReady(target, skip=True, accept="step"),
            RetryTask(target),
            RetryTask(target, choice="start" if machine.index % 2 else "failure"),
        )
    )


def _signal_with_start(machine: StateMachine, task: NewTask) -> Submit:
    options = replace(task.options or TaskOptions(), unique_key="cart", debounce_ms=0, debounce_max_ms=0)
    signal = StartSignal("go", b"2", is_update=bool(task.key))
    return Submit((replace(task, after=(), options=options, signal=signal),), machine.index)


def _append(
    rng: Random, machine: StateMachine, task: Task, status: WorkflowStatus, new_task: Callable[[], NewTask]
) -> AppendJournal:
    tasks = [
        replace(
            new_task(),
            has_recorded_arguments=(is_typed := rng.random() < 0.5),
            inherits_priority=is_typed,
            own_options=("timeout",) if is_typed else (),
        )
        for _ in range(rng.choice((0, 1, 2)))
    ]
    records: list[Record] = [Called(new.id, rng.choice(("task", "task", "detached")), new.handler) for new in tasks]
    calls = [entry.event for entry in machine.workflows.read(task.id).entries if isinstance(entry.event, Called)]
    known = [call for call in calls if call.call in machine.tasks or call.call in machine.tombstones]
    if known and rng.random() < 0.3:
        old = rng.choice(known)
        tasks.append(NewTask(old.call, old.name, b"{}"))
        records.append(Called(old.call, "task", old.name, round=1))
    call = rng.choice(calls).call if calls else task.id
    others = (
        Tick(),
        Ended(call, b"1"),
        Observed("result", call, b"2"),
        CallCancelled(call),
        CallCancelled(call),
        Raised(discarded=(call,) * rng.randrange(2), point=rng.choice(RETRY_POINTS)),
    )
    records += rng.sample(others, rng.randrange(2))
    for position, entry in enumerate(machine.workflows.read(task.id).entries):
        if isinstance(entry.event, Signalled) and entry.event.update and (position + machine.index) % 2:
            records.append(Replied(position, b"3") if position % 3 else Replied(position, rejection="no"))
    number = rng.choice((machine.index, machine.index, 0))
    if machine.index % 11 == 0:
        return AppendJournal(task.id, task.fence, number, status, tuple(records[3:]), wanted_signal="go")
    if known and machine.index % 7 == 0:
        ignored = tuple([each.call for each in known])
        return AppendJournal(task.id, task.fence, number, status, (), StageTasks((), machine.index), ignored=ignored)
    signal = None if machine.index % 5 else OutgoingSignal(call, task.namespace, "go", b"1")
    stage = StageTasks(tuple(tasks), machine.index)
    if machine.index % 11 == 0:
        records.append(TimedOut("a stack", call))
    step_timeout_ms = 600_000 * (machine.index % 4 == 0)
    return AppendJournal(
        task.id, task.fence, number, status, tuple(records), stage, signal=signal, step_timeout_ms=step_timeout_ms
    )


def _outcome(rng: Random, machine: StateMachine, status: WorkflowStatus) -> OutcomeOp:
    wake_at_ms = rng.choice((None, 0, machine.scheduling_ms + 2_000))
    return rng.choice(
        (
            Suspend(status, wake_at_ms, "an event"),
            Suspend(status, wake_at_ms, "an event", awaited_children=b"\x07"),
            Suspend(status, None, "an operator", rng.choice(get_args(Hold)[1:])),
            Restart(status, b"[1, 2]"),
            AcceptCancel(),
            SetResult(b"1"),
            SetError(TaskError(rng.choice(("Broken", "TimeoutError", "ProcessDied", "UnknownHandler")), ""), None),
        )
    )
