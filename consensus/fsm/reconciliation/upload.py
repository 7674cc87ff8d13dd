"""The deeds of a branch, as they come.

Laws: the state remembers how many of a branch it has heard, so a repetition changes nothing and an interrupted one goes
on. Each deed is decided alone: taken, joined, known already, or a conflict, which is a record.
"""

from quorate.consensus.fsm.reconciliation import conflicts, episodes
from quorate.consensus.fsm.reconciliation.adoption import admit, adopt, has_stale_submission, outcome_of
from quorate.consensus.fsm.reconciliation.conflict_policies import decide
from quorate.consensus.fsm.reconciliation.lookup import is_in_state, match_task
from quorate.consensus.fsm.records.conflicts import ReconciliationRecord
from quorate.consensus.fsm.resources import namespaces
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.submit import STALE_LOOKUP
from quorate.consensus.protocol.commands import Applied, Done, Refused
from quorate.consensus.protocol.commands.reconciliation import OfflineResult, Reconcile


def reconcile(store: Store, command: Reconcile) -> Applied:
    branch = store.reconciliations.records.get((command.episode.peer, command.episode.started_ms))
    told = 0 if branch is None else branch.uploaded
    if command.first > told:
        return Refused("gap", f"{told} deeds of this branch were heard, and these begin with {command.first}", "first")
    fresh = command.results[told - command.first :]
    if any(outcome_of(deed) is None for deed in fresh):
        return Refused("malformed", "a deed ends with a result and what was staged with it, or with an error", "deeds")
    if any(deed.new is not None and deed.new.id != deed.task for deed in fresh):
        return Refused("malformed", "a deed is of the task that it brings along", "deeds")
    refused = episodes.check_capacity(store) if branch is None else None
    if refused is None and fresh:
        refused = _check_admissible(store, command, fresh[0])
    if refused is not None:
        return refused
    branch = branch or episodes.begin(store, command.episode)
    outcomes = ["known"] * (len(command.results) - len(fresh))
    store.reconciliations.touch(branch.key)
    for deed in fresh:
        if branch.uploaded > told and _check_admissible(store, command, deed) is not None:
            return Done(outcomes)
        outcomes.append(_reconcile_one(store, branch, deed))
        branch.uploaded += 1
    if fresh or not branch.uploaded_stamp:
        branch.episode = command.episode  # it may have gone on since it was told of first
    if command.last and not branch.uploaded_stamp:
        branch.uploaded_stamp = store.now.stamp
        episodes.close_if_settled(store, branch)
    return Done(outcomes)


def _check_admissible(store: Store, command: Reconcile, deed: OfflineResult) -> Refused | None:
    """What keeps a deed from being heard now, whatever it is."""
    if conflicts.is_full(store):
        detail = f"{conflicts.CONFLICTS_MAX:,} conflicts are open; settle some, for none is dropped"
        return Refused("too_many_conflicts", detail)
    is_stale = command.lookup_index < store.now.lookup_floor and not is_in_state(store, deed)
    return STALE_LOOKUP if is_stale or has_stale_submission(store, deed) else None


def _reconcile_one(store: Store, branch: ReconciliationRecord, deed: OfflineResult) -> str:
    """What becomes of it."""
    met = match_task(store, deed)
    if met.is_duplicate:
        branch.known += 1
        return "known"
    if met.cause is not None:
        decide(store, conflicts.create(store, branch, deed, met))
        return "conflict"
    if met.task is not None:
        adopt(store, met.task, deed)
        branch.joined += 1
        return "joined"
    assert deed.new is not None
    if store.namespaces.records and namespaces.check_quotas(store, (deed.new,)) is not None:
        branch.over_quota += 1
    adopt(store, admit(store, deed.new), deed)
    branch.taken += 1
    return "taken"
