"""Manual resolution of the result conflicts that a network partition caused.

Invariant: a resolved conflict cannot be changed. An operator also cannot resolve a conflict while a task that merges
its results, or undoes the minority side's run, is unfinished.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.reconciliation import conflict_policies, conflicts, resolution_tasks
from quorate.consensus.fsm.records.conflicts import ConflictRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, Done, Refused, ResolveConflict, reject
from quorate.scheduling.model.task import State

OUTCOMES = {"cluster": "cluster", "island": "island", "merge": "merged", "compensate": "compensated"}
"""Maps the resolution that an operator requests to the outcome that is recorded for the conflict."""


def resolve(store: Store, command: ResolveConflict) -> Applied:
    conflict = store.conflicts.records.get(command.conflict)
    if conflict is None:
        return reject("not_found.conflict", conflict=command.conflict)
    if conflict.phase == "settled":
        if conflict.outcome == OUTCOMES[command.resolution]:
            return _result_of(conflict)
        return reject("already_settled", field="keep", conflict=conflict.number, outcome=conflict.outcome)
    if conflict.phase in ("merging", "compensating"):
        return reject("in_progress", task=conflict.awaits)
    rejection = _check_resolution(store, conflict, command)
    if rejection is not None:
        return replace(rejection, field="keep")
    store.conflicts.touch(conflict.number)
    conflict.by = command.principal
    match command.resolution:
        case "cluster":
            conflicts.settle(store, conflict, "cluster")
        case "island":
            conflict_policies.accept_island_result(store, conflict)
        case "merge":
            resolution_tasks.merge(store, conflict, conflict_policies.current_task(store, conflict))
        case "compensate":
            resolution_tasks.compensate(store, conflict, conflict_policies.current_task(store, conflict))
    return _result_of(conflict)


def _check_resolution(store: Store, conflict: ConflictRecord, command: ResolveConflict) -> Refused | None:
    options, offline_result = conflict.options, conflict.offline_result
    if command.resolution == "island":
        return None if offline_result is None else conflict_policies.check_replaceable(store, conflict, offline_result)
    if command.resolution == "compensate" and (options is None or options.compensation is None):
        return reject("impossible.no_compensation")
    if command.resolution == "merge":
        if options is None or not options.merge:
            return reject("impossible.no_merge_handler")
        task = conflict_policies.current_task(store, conflict)
        if task is None or task.state is not State.SUCCEEDED or conflict.island.state is not State.SUCCEEDED:
            return reject("impossible.merge")
    return None


def _result_of(conflict: ConflictRecord) -> Done:
    return Done([conflict.phase, conflict.outcome])
