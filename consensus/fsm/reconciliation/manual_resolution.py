"""Manual resolution of conflicts by an operator.

Invariant: a settled conflict cannot be changed, and a conflict cannot be resolved while its merge or compensation task
is live.
"""

from quorate.consensus.fsm.reconciliation import conflict_policies, conflicts, resolution_tasks
from quorate.consensus.fsm.records.conflicts import ConflictRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, Done, Refused, ResolveConflict
from quorate.scheduling.model.task import State

OUTCOMES = {"cluster": "cluster", "island": "island", "merge": "merged", "undo": "compensated"}
"""The conflict outcome that each resolution produces."""


def resolve(store: Store, command: ResolveConflict) -> Applied:
    conflict = store.conflicts.records.get(command.conflict)
    if conflict is None:
        return Refused("not_found", f"there is no conflict {command.conflict}, or it was settled long ago")
    if conflict.phase == "settled":
        if conflict.outcome == OUTCOMES[command.resolution]:
            return _result_of(conflict)
        return Refused("already_settled", f"conflict {conflict.number} is settled: {conflict.outcome}", "verdict")
    if conflict.phase in ("merging", "compensating"):
        detail = f"task {conflict.awaits} is {conflict.phase} it; cancel that task to decide otherwise"
        return Refused("in_progress", detail)
    rejection = _check_verdict(store, conflict, command)
    if rejection:
        return Refused("impossible", rejection, "verdict")
    store.conflicts.touch(conflict.number)
    conflict.by = command.principal
    match command.resolution:
        case "cluster":
            conflicts.settle(store, conflict, "cluster")
        case "island":
            conflict_policies.accept_island_result(store, conflict)
        case "merge":
            resolution_tasks.merge(store, conflict, conflict_policies.current_task(store, conflict))
        case "undo":
            resolution_tasks.compensate(store, conflict)
    return _result_of(conflict)


def _check_verdict(store: Store, conflict: ConflictRecord, command: ResolveConflict) -> str:
    options, offline_result = conflict.options, conflict.offline_result
    if command.resolution == "island":
        return "" if offline_result is None else conflict_policies.check_replaceable(store, conflict, offline_result)
    if command.resolution == "undo" and (options is None or options.compensation is None):
        return "the task does not say how it is undone; undo it yourself and say `cluster`"
    if command.resolution == "merge":
        if options is None or not options.merge:
            return "the task names no handler that merges"
        task = conflict_policies.current_task(store, conflict)
        if task is None or task.state is not State.SUCCEEDED or conflict.island.state is not State.SUCCEEDED:
            return "there are no two results to merge"
    return ""


def _result_of(conflict: ConflictRecord) -> Done:
    return Done([conflict.phase, conflict.outcome])
