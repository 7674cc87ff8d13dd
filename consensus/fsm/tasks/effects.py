"""Atomic commit of an attempt's staged side effects together with its result.

A staged side effect is a change that a handler requests while it runs, such as a key-value write or a new task.

Invariant: all side effects are validated before any is applied. If one is rejected, none is applied and the attempt
fails with a `StagedRefused` error. The exception is `stale_lookup`, which rejects the whole command and leaves the
attempt running, so that the peer can repeat its outdated lookup in the task history.
"""

from typing import NamedTuple

import msgspec

from quorate.consensus.fsm.coordination.barriers import arrive, validate_arrival
from quorate.consensus.fsm.coordination.wait_queues import find_holder, remove_ticket
from quorate.consensus.fsm.records.coordination import LockTicket, attempt_lease
from quorate.consensus.fsm.resources import kv
from quorate.consensus.fsm.store.quotes import summarize
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import checkpoints, transitions
from quorate.consensus.fsm.tasks.submit import NO_TASK, SubmissionPlan, apply_submission, plan_submission
from quorate.consensus.protocol.commands import Arrive, Refused, StageTasks, reject
from quorate.scheduling.model.effects import (
    Checkpoint,
    CustomEvent,
    DeleteValue,
    Effect,
    IncrementValue,
    PutValue,
    StagedArrival,
    StagedRelease,
)
from quorate.scheduling.model.task import Task, TaskError, TaskId, lineage_below

Operation = StageTasks | Effect


class ValidatedEffects(msgspec.Struct):
    """The side effects that an attempt staged, validated and ready to commit. `lease` identifies the attempt."""

    lease: str
    task: TaskId
    tasks: SubmissionPlan | None = None
    changes: kv.KvChanges | None = None
    checkpoint: Checkpoint | None = None
    events: list[CustomEvent] = []
    releases: list[LockTicket] = []
    """Locks to release."""
    arrivals: list[Arrive] = []


class RejectedEffect(NamedTuple):
    kind: str
    """The kind of staged side effect that was rejected, such as `submission` or `checkpoint`."""
    rejection: Refused


def commit(store: Store, task: Task, staged: list[Operation]) -> Refused | TaskError | None:
    """Apply all side effects that an attempt staged, or none of them.

    Return None on success, or a `TaskError` if a side effect is invalid and the attempt must fail. Return a rejection
    if the peer checked the staged tasks against an outdated task history and must check them again.
    """
    validated = validate_all(store, attempt_lease(task), staged, task.id)
    if isinstance(validated, RejectedEffect):
        rejection = validated.rejection
        return rejection if rejection.reason == "stale_lookup" else error_of(validated)
    apply_all(store, task, validated)
    return None


def validate_all(
    store: Store, lease: str, staged: list[Operation], task: TaskId = NO_TASK
) -> ValidatedEffects | RejectedEffect:
    """Validate the staged side effects of the attempt of `task` identified by `lease`, without changing the state."""
    validated = ValidatedEffects(lease, task)
    for kind, step in _STEPS:
        rejection = step(store, staged, validated)
        if rejection is not None:
            return RejectedEffect(kind, rejection)
    validated.events = [op for op in staged if isinstance(op, CustomEvent)]
    return validated


def _validate_tasks(store: Store, staged: list[Operation], validated: ValidatedEffects) -> Refused | None:
    stages = [op for op in staged if isinstance(op, StageTasks)]
    if not stages:
        return None
    tasks = tuple([new for stage in stages for new in stage.tasks])
    found = tuple([op for stage in stages for op in stage.found])
    plan = plan_submission(store, tasks, min([stage.lookup_index for stage in stages]), found, ending=validated.task)
    if isinstance(plan, Refused):
        return plan
    validated.tasks = plan
    return None


def _validate_changes(store: Store, staged: list[Operation], validated: ValidatedEffects) -> Refused | None:
    writes = [op for op in staged if isinstance(op, PutValue | DeleteValue | IncrementValue)]
    if not writes:
        return None
    changes = kv.plan_changes(store, writes)
    if isinstance(changes, Refused):
        return changes
    validated.changes = changes
    return None


def _validate_checkpoint(store: Store, staged: list[Operation], validated: ValidatedEffects) -> Refused | None:
    """Validate all staged checkpoints and keep the last one."""
    for op in staged:
        if isinstance(op, Checkpoint):
            rejection = checkpoints.validate(store, op)
            if rejection is not None:
                return rejection
            validated.checkpoint = op
    return None


def _validate_releases(store: Store, staged: list[Operation], validated: ValidatedEffects) -> Refused | None:
    for op in staged:
        if isinstance(op, StagedRelease):
            numbers = store.lock_index.by_lease.get(validated.lease, [])
            ticket = find_holder(store, (op.kind, op.namespace, op.name), op.fence, numbers)
            if ticket is None or ticket.lease != validated.lease:
                return reject("not_held.owner", kind=op.kind, name=op.name, fence=op.fence)
            validated.releases.append(ticket)
    return None


def _validate_arrivals(store: Store, staged: list[Operation], validated: ValidatedEffects) -> Refused | None:
    for op in staged:
        if not isinstance(op, StagedArrival):
            continue
        if any((op.namespace, op.name) == (arrival.namespace, arrival.name) for arrival in validated.arrivals):
            return reject("arrived_twice", name=op.name)
        command = Arrive(
            op.namespace, op.name, op.party, validated.lease, "", op.parties, op.timeout_ms,
            op.on_death, op.style, op.retention_ms,
        )  # fmt: skip
        rejection = validate_arrival(store, command)
        if rejection is not None:
            return rejection
        validated.arrivals.append(command)
    return None


_STEPS = (
    ("submission", _validate_tasks),
    ("value", _validate_changes),
    ("checkpoint", _validate_checkpoint),
    ("release", _validate_releases),
    ("arrival", _validate_arrivals),
)


def apply_all(store: Store, task: Task, validated: ValidatedEffects) -> None:
    for ticket in validated.releases:
        if ticket.number in store.tickets.records:
            remove_ticket(store, ticket, "released")
    for arrival in validated.arrivals:
        arrive(store, arrival)
    if validated.changes is not None:
        kv.apply_changes(store, validated.changes, task.id, task.principal)
    if validated.checkpoint is not None:
        checkpoints.append_final(store, task, validated.checkpoint)
    if validated.events:
        store.tasks.touch(task.id)
        for event in validated.events:
            transitions.record_custom_event(store, task, event.name, event.data)
    if validated.tasks is not None:
        apply_submission(store, validated.tasks, lineage_below(task))


def error_of(effect: RejectedEffect) -> TaskError:
    reason = effect.rejection.reason
    return TaskError("StagedRefused", f"a staged {effect.kind} was rejected: {summarize(effect.rejection)}", reason)
