"""What the tests of groups share: groups made and run, and what must hold after every entry."""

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


def member(number: int, group: int = 1, undo: Compensation | None = None, stage: str = "task", **more: Any) -> NewTask:
    after_any = tuple(id_of(one) for one in more.pop("after_any", ()))
    task = new(number, **more)
    terms = TaskOptions(group=gid(group), stage=stage, ref=f"r{number}", compensate=undo, after_any=after_any)
    return msgspec.structs.replace(task, options=terms)


def submit(log: LogHarness, tasks: list[NewTask], mode: Any = "parallel", **more: Any) -> GroupRecord:
    group = NewGroup(more.pop("id", gid()), mode, **more)
    log.done(SubmitGroup(group, attach_group_key(group, tasks), log.machine.index))
    return log.machine.groups.get(group.id) or pytest.fail("the group is not there")


def saga(log: LogHarness, steps: int, retries: int = 0) -> GroupRecord:
    """Steps 1 to n in turn, each with a compensation that is handed its own result."""
    tasks = []
    for n in range(1, steps + 1):
        undo = Compensation("h", b'{"undo":%d}' % n, (id_of(n),), retries)
        tasks.append(member(n, undo=undo, stage="step", after=(n - 1,) if n > 1 else ()))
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
    ending = SetError(TaskError(error, "no"), None) if error else SetResult(b'{"of":"%s"}' % task.encode())
    log.done(Finish(task, log.machine.tasks[task].fence, (ending,)))


def kinds(log: LogHarness) -> list[str]:
    return [event.kind for change in log.changes for event in change.events if isinstance(event, GroupEvent)]


def check_groups(machine: StateMachine) -> None:
    """Stored counts equal a recount; derived tables equal those of a restored machine; no saga stands half-way."""
    store = machine._store
    for group in store.groups.records.values():
        members = [one for one in store.members.records.values() if one.group == group.id]
        counted = Counter(one.outcome for one in members if one.stage != "compensation")
        assert (group.members, group.succeeded, group.failed, group.cancelled) == (
            counted.total(),
            counted["succeeded"],
            counted["failed"],
            counted["cancelled"],
        )
        live = [one for one in members if not one.outcome]
        assert {one.task for one in live} == {task.id for task in machine.tasks.values() if _is_of(task.options, group)}
        assert Counter(machine.groups.live_counts(group.id)) == Counter(machine.tasks[one.task].state for one in live)
        if group.phase == "ended":
            assert not live
            assert group.outcome != "undone" or group.id not in store.group_index.uncompensated
        if group.mode != "saga" and group.phase == "running":
            assert not exceeds_tolerance(group.failed, group.members, group.tolerance_percent) or _was_reopened(group)
        if group.phase == "running":
            assert live or group.open or store.group_index.next_action(group)
        if group.phase == "undoing":
            assert live or store.group_index.next_action(group), "a saga stands half-way"
    again = copy_of(machine)._store.group_index
    for derived in ("keys", "members", "states", "by_end", "ended_members", "taken"):
        assert getattr(again, derived) == getattr(store.group_index, derived), derived
    for ordered in ("seqs", "due", "ended", "ended_with_items"):
        assert list(getattr(again, ordered)) == list(getattr(store.group_index, ordered)), ordered
    for by_group in ("live", "uncompensated", "waiting", "results"):
        assert _listed(getattr(again, by_group)) == _listed(getattr(store.group_index, by_group)), by_group
    check_invariants(machine)


def _is_of(terms: TaskOptions | None, group: GroupRecord) -> bool:
    return terms is not None and terms.group == group.id


def _was_reopened(group: GroupRecord) -> bool:
    return not group.outcome


def _listed(by_group: dict[TaskId, Any]) -> dict[TaskId, list[int]]:
    return {group: list(numbers) for group, numbers in by_group.items()}
