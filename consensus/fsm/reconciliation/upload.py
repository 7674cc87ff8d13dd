"""The `Reconcile` command, which uploads the results that a peer produced while it had no quorum.

Invariants:
- The state counts the results received for each network partition, so a repeated upload changes nothing and an
  interrupted one can resume.
- Each result is handled independently. It creates a task, completes an existing task, is recognized as a duplicate, or
  is recorded as a conflict.
- A new task in a namespace that another shard owns is rejected. Its outbox entry then reports the same rejection.
"""

from quorate.consensus.fsm.reconciliation import conflicts, episodes
from quorate.consensus.fsm.reconciliation.adoption import admit, adopt, has_stale_submission, outcome_of
from quorate.consensus.fsm.reconciliation.conflict_policies import decide
from quorate.consensus.fsm.reconciliation.conflicts import is_in_state, match_task
from quorate.consensus.fsm.records.conflicts import ReconciliationRecord
from quorate.consensus.fsm.resources import namespaces
from quorate.consensus.fsm.store.ownership import check_owned
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.submit import STALE_LOOKUP
from quorate.consensus.protocol.commands import Applied, Done, Refused, reject
from quorate.consensus.protocol.commands.reconciliation import OfflineResult, Reconcile


def reconcile(store: Store, command: Reconcile) -> Applied:
    episode = store.reconciliations.records.get((command.episode.peer, command.episode.started_ms))
    uploaded = 0 if episode is None else episode.uploaded
    if command.first > uploaded:
        return reject("gap", field="first", first=command.first, received=uploaded)
    fresh = command.results[uploaded - command.first :]
    if any(outcome_of(offline_result) is None for offline_result in fresh):
        return reject("malformed.offline_outcome", field="results")
    if any(offline_result.new is not None and offline_result.new.id != offline_result.task for offline_result in fresh):
        return reject("malformed.offline_task", field="results")
    rejection = episodes.check_capacity(store) if episode is None else None
    if rejection is None and fresh:
        rejection = _check_admissible(store, command, fresh[0])
    if rejection is not None:
        return rejection
    episode = episode or episodes.begin(store, command.episode)
    outcomes = ["duplicate"] * (len(command.results) - len(fresh))
    store.reconciliations.touch(episode.key)
    for offline_result in fresh:
        if episode.uploaded > uploaded and _check_admissible(store, command, offline_result) is not None:
            return Done(outcomes)
        outcomes.append(_reconcile_one(store, episode, offline_result))
        episode.uploaded += 1
    if fresh or not episode.uploaded_stamp:
        # The network partition may have continued since the first upload, so update its details.
        episode.episode = command.episode
    if command.last and not episode.uploaded_stamp:
        episode.uploaded_stamp = store.now.stamp
        episodes.close_if_settled(store, episode)
    return Done(outcomes)


def _check_admissible(store: Store, command: Reconcile, offline_result: OfflineResult) -> Refused | None:
    if conflicts.is_full(store):
        return reject("too_many_conflicts", limit=conflicts.CONFLICTS_MAX)
    if (rejection := _check_ownership(store, offline_result)) is not None and rejection.reason == "wrong_shard":
        return rejection  # The shard is not active yet, so the peer retries the upload.
    is_stale = command.lookup_index < store.now.lookup_floor and not is_in_state(store, offline_result)
    return STALE_LOOKUP if is_stale or has_stale_submission(store, offline_result) else None


def _check_ownership(store: Store, offline_result: OfflineResult) -> Refused | None:
    return None if offline_result.new is None else check_owned(store, (offline_result.new.namespace,))


def _reconcile_one(store: Store, episode: ReconciliationRecord, offline_result: OfflineResult) -> str:
    if _check_ownership(store, offline_result) is not None:
        return "rejected"
    match = match_task(store, offline_result)
    if match.is_duplicate:
        episode.known += 1
        return "duplicate"
    if match.cause is not None:
        decide(store, conflicts.create(store, episode, offline_result, match))
        return "conflict"
    if match.task is not None:
        adopt(store, match.task, offline_result)
        episode.joined += 1
        return "adopted"
    assert offline_result.new is not None
    if store.namespaces.records and namespaces.check_quotas(store, (offline_result.new,)) is not None:
        episode.over_quota += 1
    adopt(store, admit(store, offline_result.new), offline_result)
    episode.taken += 1
    return "imported"
