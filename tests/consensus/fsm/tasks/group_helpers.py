"""Helpers and invariant checks for group tests."""

from collections import Counter
from typing import Any

import msgspec
import pytest

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.records.groups import GroupMember, GroupRecord
from quorate.consensus.protocol.commands import Claim, Finish, SetError, SetResult, SubmitGroup
from quorate.consensus.protocol.events import GroupEvent
from quorate.scheduling.model import ulid
from quorate.scheduling.model.group import NewGroup, attach_group_key, exceeds_tolerance
from quorate.scheduling.model.options import Compensation
from quorate.scheduling.model.task import NewTask, TaskError, TaskId, TaskOptions
from tests.consensus.fsm.harness import START_MS, LogHarness, check_invariants, copy_of, id_of, new


def gid(number: int = 1) -> TaskId:
    return ulid.make(START_MS, (1 << 40) + number)


def member(
    number: int, group: int = 1, compensation: Compensation | None = None, stage: str = "task", **overrides: Any
) -> NewTask:
    after_any = tuple(id_of(other) for other in overrides.pop("after_any", ()))
    task = new(number, **overrides)
    options = TaskOptions(group=gid(group), stage=stage, ref=f"r{number}", compensate=compensation, after_any=after_any)
    return msgspec.structs.replace(task, options=options)


def submit(log: LogHarness, tasks: list[NewTask], mode: Any = "parallel", **overrides: Any) -> GroupRecord:
    group = NewGroup(overrides.pop("id", gid()), mode, **overrides)
    log.done(SubmitGroup(group, attach_group_key(group, tasks), log.machine.index))
    return log.machine.groups.get(group.id) or pytest.fail("the group does not exist")


def saga(log: LogHarness, steps: int, retries: int = 0) -> GroupRecord:
    """Submit a saga of sequential steps, each with a compensation that receives the step's result."""
    tasks = []
    for n in range(1, steps + 1):
        compensation = Compensation("h", b'{"compensate":%d}' % n, (id_of(n),), retries)
        tasks.append(member(n, compensation=compensation, stage="step", after=(n - 1,) if n > 1 else ()))
    return submit(log, tasks, "saga")


def ready_log() -> LogHarness:
    log = LogHarness()
    log.open(slots=100)
    return log


def running_compensation(log: LogHarness, group: GroupRecord) -> GroupMember:
    found = log.machine.groups.member(group.compensation_task)
    assert found is not None, (group.phase, group.cause)
    return found


def run(log: LogHarness, task: TaskId, error: str = "") -> None:
    record = log.machine.tasks[task]
    log.done(Claim("a", 1, ((task, record.attempt),)), "a")
    outcome = SetError(TaskError(error, "no"), None) if error else SetResult(b'{"of":"%s"}' % task.encode())
    log.done(Finish(task, log.machine.tasks[task].fence, (outcome,)))


def kinds(log: LogHarness) -> list[str]:
    return [event.kind for change in log.changes for event in change.events if isinstance(event, GroupEvent)]


def check_groups(machine: StateMachine) -> None:
    """Assert that group counters and indexes are consistent and that no saga is stuck."""
    store = machine._store
    for group in store.groups.records.values():
        members = [other for other in store.members.records.values() if other.group == group.id]
        counted = Counter(other.outcome for other in members if other.stage != "compensation")
        assert (group.members, group.succeeded, group.failed, group.cancelled) == (
            counted.total(),
            counted["succeeded"],
            counted["failed"],
            counted["cancelled"],
        )
        live = [other for other in members if not other.outcome]
        assert {other.task for other in live} == {
            task.id for task in machine.tasks.values() if _is_of(task.options, group)
        }
        assert Counter(machine.groups.live_counts(group.id)) == Counter(
            machine.tasks[other.task].state for other in live
        )
        if group.phase == "ended":
            assert not live
            assert group.outcome != "compensated" or group.id not in store.group_index.uncompensated
        if group.mode != "saga" and group.phase == "running":
            assert not exceeds_tolerance(group.failed, group.members, group.tolerance_percent) or _was_reopened(group)
        if group.phase == "running":
            assert live or group.open or store.group_index.next_action(group)
        if group.phase == "compensating":
            assert live or store.group_index.next_action(group), "a saga is stuck"
    restored = copy_of(machine)._store.group_index
    for derived in ("keys", "members", "states", "by_end", "ended_members", "taken"):
        assert getattr(restored, derived) == getattr(store.group_index, derived), derived
    for ordered in ("seqs", "due", "ended", "ended_with_items"):
        assert list(getattr(restored, ordered)) == list(getattr(store.group_index, ordered)), ordered
    for by_group in ("live", "uncompensated", "waiting", "results"):
        assert _listed(getattr(restored, by_group)) == _listed(getattr(store.group_index, by_group)), by_group
    check_invariants(machine)


def _is_of(options: TaskOptions | None, group: GroupRecord) -> bool:
    return options is not None and options.group == group.id


def _was_reopened(group: GroupRecord) -> bool:
    return not group.outcome


def _listed(by_group: dict[TaskId, Any]) -> dict[TaskId, list[int]]:
    return {group: list(numbers) for group, numbers in by_group.items()}
