"""What an attempt staged: committed with its result, all of it, or not at all.

Law: everything is examined before anything is changed. If one operation is refused none applies, and the attempt has
failed with the error `StagedRefused` that names it; except `stale_lookup`, which refuses the end itself: the peer looks
again, and the attempt is still its own. Each kind of operation has one place here where it is examined and one where it
is carried out.
"""

from typing import NamedTuple

import msgspec

from quorate.consensus.fsm.coordination.barriers import arrive, validate_arrival
from quorate.consensus.fsm.coordination.wait_queues import find_holder, remove_ticket
from quorate.consensus.fsm.records.locks import LockTicket, attempt_lease
from quorate.consensus.fsm.resources import kv
from quorate.consensus.fsm.store.quotes import quoted
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import checkpoints, transitions
from quorate.consensus.fsm.tasks.submit import SubmissionPlan, apply_submission, plan_submission
from quorate.consensus.protocol.commands import Arrive, Refused, StageTasks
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
from quorate.scheduling.model.task import Task, TaskError

Operation = StageTasks | Effect


class ValidatedEffects(msgspec.Struct):
    """All of it can be done. `life`: what the attempt's locks hang on."""

    lease: str
    tasks: SubmissionPlan | None = None
    changes: kv.KvChanges | None = None
    checkpoint: Checkpoint | None = None
    events: list[CustomEvent] = []
    releases: list[LockTicket] = []
    """That are let go."""
    arrivals: list[Arrive] = []


class RejectedEffect(NamedTuple):
    kind: str
    """Which kind of operation."""
    rejection: Refused


def commit(store: Store, task: Task, staged: list[Operation]) -> Refused | TaskError | None:
    """All of it, or nothing; the result then follows, or does not. An error: the attempt has failed with it. Refused:
    the peer is to look again."""
    examined = validate_all(store, attempt_lease(task), staged)
    if isinstance(examined, RejectedEffect):
        refused = examined.rejection
        return refused if refused.reason == "stale_lookup" else error_of(examined)
    _apply_all(store, task, examined)
    return None


def validate_all(store: Store, life: str, staged: list[Operation]) -> ValidatedEffects | RejectedEffect:
    """Whether all of it can be done; changes nothing. life: of the attempt."""
    examined = ValidatedEffects(life)
    for what, step in _STEPS:
        refused = step(store, staged, examined)
        if refused is not None:
            return RejectedEffect(what, refused)
    examined.events = [one for one in staged if isinstance(one, CustomEvent)]
    return examined


def _validate_tasks(store: Store, staged: list[Operation], examined: ValidatedEffects) -> Refused | None:
    stages = [one for one in staged if isinstance(one, StageTasks)]
    if not stages:
        return None
    tasks = tuple([new for stage in stages for new in stage.tasks])
    found = tuple([one for stage in stages for one in stage.found])
    plan = plan_submission(store, tasks, min([stage.lookup_index for stage in stages]), found)
    if isinstance(plan, Refused):
        return plan
    examined.tasks = plan
    return None


def _validate_changes(store: Store, staged: list[Operation], examined: ValidatedEffects) -> Refused | None:
    wanted = [one for one in staged if isinstance(one, PutValue | DeleteValue | IncrementValue)]
    if not wanted:
        return None
    changes = kv.plan_changes(store, wanted)
    if isinstance(changes, Refused):
        return changes
    examined.changes = changes
    return None


def _validate_checkpoint(store: Store, staged: list[Operation], examined: ValidatedEffects) -> Refused | None:
    """Of several the last one: it is how far the attempt has come in the end."""
    for one in staged:
        if isinstance(one, Checkpoint):
            refusal = checkpoints.validate(store, one)
            if refusal is not None:
                return refusal
            examined.checkpoint = one
    return None


def _validate_releases(store: Store, staged: list[Operation], examined: ValidatedEffects) -> Refused | None:
    for one in staged:
        if isinstance(one, StagedRelease):
            numbers = store.lock_index.by_lease.get(examined.lease, [])
            place = find_holder(store, (one.kind, one.namespace, one.name), one.fence, numbers)
            if place is None or place.lease != examined.lease:
                return Refused(
                    "not_held", f"{one.kind} {quoted(one.name)} is not held under fence {one.fence} any more"
                )
            examined.releases.append(place)
    return None


def _validate_arrivals(store: Store, staged: list[Operation], examined: ValidatedEffects) -> Refused | None:
    for one in staged:
        if not isinstance(one, StagedArrival):
            continue
        if any(
            (one.kind, one.namespace, one.name) == (arrival.kind, arrival.namespace, arrival.name)
            for arrival in examined.arrivals
        ):
            return Refused("arrived_twice", f"an attempt arrives at {one.kind} {quoted(one.name)} once")
        command = Arrive(
            one.kind, one.namespace, one.name, one.party, examined.lease, "", one.parties, one.timeout_ms,
            one.on_death, one.style, one.retention_ms,
        )  # fmt: skip
        refusal = validate_arrival(store, command)
        if refusal is not None:
            return refusal
        examined.arrivals.append(command)
    return None


_STEPS = (
    ("submission", _validate_tasks),
    ("value", _validate_changes),
    ("checkpoint", _validate_checkpoint),
    ("release", _validate_releases),
    ("arrival", _validate_arrivals),
)


def _apply_all(store: Store, task: Task, examined: ValidatedEffects) -> None:
    for place in examined.releases:
        if place.number in store.tickets.records:
            remove_ticket(store, place, "released")
    for arrival in examined.arrivals:
        arrive(store, arrival)
    if examined.changes is not None:
        kv.apply_changes(store, examined.changes, task.id, task.principal)
    if examined.checkpoint is not None:
        checkpoints.append_final(store, task, examined.checkpoint)
    if examined.events:
        store.tasks.touch(task.id)
        for remark in examined.events:
            transitions.record_custom_event(store, task, remark.name, remark.data)
    if examined.tasks is not None:
        apply_submission(store, examined.tasks)


def error_of(refusal: RejectedEffect) -> TaskError:
    reason = refusal.rejection.reason
    return TaskError(
        "StagedRefused", f"a staged {refusal.kind} was refused: {reason}: {refusal.rejection.detail}", reason
    )
