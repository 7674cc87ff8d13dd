"""What an attempt staged: committed with its result, all of it, or not at all.

Law: everything is examined before anything is changed. If one operation is refused none applies, and the attempt has
failed with the error `StagedRefused` that names it; except `stale_lookup`, which refuses the end itself: the peer looks
again, and the attempt is still its own. Each kind of operation has one place here where it is examined and one where it
is carried out.
"""

from typing import NamedTuple

import msgspec

from quorate.consensus.commands import Arrive, Refused, Stage
from quorate.consensus.machine import checkpoints, moves, values
from quorate.consensus.machine.coordination.barriers import arrive, obstacle_to
from quorate.consensus.machine.coordination.places import held_by, vacate
from quorate.consensus.machine.coordination.records import Place, attempt_life
from quorate.consensus.machine.quoting import quoted
from quorate.consensus.machine.store import Store
from quorate.consensus.machine.submit import Plan, carry_out, examine
from quorate.scheduling.effects import AddToValue, Attend, Checkpoint, DeleteValue, Effect, LetGo, PutValue, Remark
from quorate.scheduling.task import Task, TaskError

Operation = Stage | Effect


class Examined(msgspec.Struct):
    """All of it can be done. `life`: what the attempt's locks hang on."""

    life: str
    tasks: Plan | None = None
    changes: values.Changes | None = None
    checkpoint: Checkpoint | None = None
    remarks: list[Remark] = []
    places: list[Place] = []
    """That are let go."""
    arrivals: list[Arrive] = []


class Refusal(NamedTuple):
    what: str
    """Which kind of operation."""
    refused: Refused


def commit(store: Store, task: Task, staged: list[Operation]) -> Refused | TaskError | None:
    """All of it, or nothing; the result then follows, or does not. An error: the attempt has failed with it. Refused:
    the peer is to look again."""
    examined = examine_all(store, attempt_life(task), staged)
    if isinstance(examined, Refusal):
        refused = examined.refused
        return refused if refused.reason == "stale_lookup" else error_of(examined)
    _carry_out_all(store, task, examined)
    return None


def examine_all(store: Store, life: str, staged: list[Operation]) -> Examined | Refusal:
    """Whether all of it can be done; changes nothing. life: of the attempt."""
    examined = Examined(life)
    for what, step in _STEPS:
        refused = step(store, staged, examined)
        if refused is not None:
            return Refusal(what, refused)
    examined.remarks = [one for one in staged if isinstance(one, Remark)]
    return examined


def _examine_tasks(store: Store, staged: list[Operation], examined: Examined) -> Refused | None:
    stages = [one for one in staged if isinstance(one, Stage)]
    if not stages:
        return None
    tasks = tuple([new for stage in stages for new in stage.tasks])
    found = tuple([one for stage in stages for one in stage.found])
    plan = examine(store, tasks, min([stage.looked_at for stage in stages]), found)
    if isinstance(plan, Refused):
        return plan
    examined.tasks = plan
    return None


def _examine_changes(store: Store, staged: list[Operation], examined: Examined) -> Refused | None:
    wanted = [one for one in staged if isinstance(one, PutValue | DeleteValue | AddToValue)]
    if not wanted:
        return None
    changes = values.examine(store, wanted)
    if isinstance(changes, Refused):
        return changes
    examined.changes = changes
    return None


def _examine_checkpoint(store: Store, staged: list[Operation], examined: Examined) -> Refused | None:
    """Of several the last one: it is how far the attempt has come in the end."""
    for one in staged:
        if isinstance(one, Checkpoint):
            refusal = checkpoints.examine(store, one)
            if refusal is not None:
                return refusal
            examined.checkpoint = one
    return None


def _examine_releases(store: Store, staged: list[Operation], examined: Examined) -> Refused | None:
    for one in staged:
        if isinstance(one, LetGo):
            numbers = store.lines.lives.get(examined.life, [])
            place = held_by(store, (one.kind, one.namespace, one.name), one.fence, numbers)
            if place is None or place.life != examined.life:
                return Refused(
                    "not_held", f"{one.kind} {quoted(one.name)} is not held under fence {one.fence} any more"
                )
            examined.places.append(place)
    return None


def _examine_arrivals(store: Store, staged: list[Operation], examined: Examined) -> Refused | None:
    for one in staged:
        if not isinstance(one, Attend):
            continue
        if any(
            (one.kind, one.namespace, one.name) == (arrival.kind, arrival.namespace, arrival.name)
            for arrival in examined.arrivals
        ):
            return Refused("arrived_twice", f"an attempt arrives at {one.kind} {quoted(one.name)} once")
        command = Arrive(
            one.kind, one.namespace, one.name, one.party, examined.life, "", one.parties, one.patience_ms,
            one.on_death, one.style, one.kept_ms,
        )  # fmt: skip
        refusal = obstacle_to(store, command)
        if refusal is not None:
            return refusal
        examined.arrivals.append(command)
    return None


_STEPS = (
    ("submission", _examine_tasks),
    ("value", _examine_changes),
    ("checkpoint", _examine_checkpoint),
    ("release", _examine_releases),
    ("arrival", _examine_arrivals),
)


def _carry_out_all(store: Store, task: Task, examined: Examined) -> None:
    for place in examined.places:
        if place.number in store.places.records:
            vacate(store, place, "released")
    for arrival in examined.arrivals:
        arrive(store, arrival)
    if examined.changes is not None:
        values.carry_out(store, examined.changes, task.id, task.principal)
    if examined.checkpoint is not None:
        checkpoints.keep_final(store, task, examined.checkpoint)
    if examined.remarks:
        store.tasks.touch(task.id)
        for remark in examined.remarks:
            moves.remark(store, task, remark.name, remark.data)
    if examined.tasks is not None:
        carry_out(store, examined.tasks)


def error_of(refusal: Refusal) -> TaskError:
    reason = refusal.refused.reason
    return TaskError(
        "StagedRefused", f"a staged {refusal.what} was refused: {reason}: {refusal.refused.detail}", reason
    )
