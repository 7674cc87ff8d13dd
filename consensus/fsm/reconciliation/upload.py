"""The `Reconcile` command, which uploads the results that a peer produced while it had no quorum.

Invariants:
- The state counts the results received for each network partition, so a repeated upload changes nothing and an
  interrupted one can resume.
- Each result is handled independently. It creates a task, completes an existing task, is recognized as a duplicate, or
  is recorded as a conflict.
- A new task in a namespace that another shard owns is rejected. Its outbox entry then reports the same rejection.
"""

from quorate.consensus.fsm.reconciliation import conflicts, episodes
from quorate.consensus.fsm.reconciliation.adoption import admit, adopt, outcome_of
from quorate.consensus.fsm.reconciliation.conflict_policies import decide
from quorate.consensus.fsm.reconciliation.conflicts import find_in_state, match_task
from quorate.consensus.fsm.records.conflicts import ReconciliationRecord
from quorate.consensus.fsm.resources import namespaces
from quorate.consensus.fsm.store.ownership import check_owned
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Done, Rejection, StageTasks
from quorate.consensus.protocol.commands.outcomes import rejection_of
from quorate.consensus.protocol.commands.reconciliation import OfflineResult, Reconcile


def reconcile(store: Store, command: Reconcile) -> Done:
    """Apply the results of an upload that are new, and return what became of each result.

    If a result must be rejected after others were applied, the command ends early instead. The peer then uploads the
    rest again.
    """
    episode = store.reconciliation.episodes.records.get((command.episode.peer, command.episode.started_ms))
    # The peer numbers the results of one partition from 0, and `command.first` is the number of this batch's first.
    already_applied = 0 if episode is None else episode.uploaded
    if command.first > already_applied:
        raise Rejection("gap", field="first", first=command.first, received=already_applied)
    # The peer may repeat results whose acknowledgement it has missed.
    fresh = command.results[already_applied - command.first :]
    if any(outcome_of(offline_result) is None for offline_result in fresh):
        raise Rejection("malformed.offline_outcome", field="results")
    if any(offline_result.new is not None and offline_result.new.id != offline_result.task for offline_result in fresh):
        raise Rejection("malformed.offline_task", field="results")
    if episode is None:
        episodes.check_capacity(store)
    if fresh:
        _check_admissible(store, command, fresh[0])
    episode = episode or episodes.begin(store, command.episode)
    outcomes = ["duplicate"] * (len(command.results) - len(fresh))
    store.reconciliation.episodes.touch(episode.key)
    for offline_result in fresh:
        # The first new result was checked above. After it, the state has changed, so the command cannot be rejected.
        is_later_result = episode.uploaded > already_applied
        if is_later_result and rejection_of(_check_admissible, store, command, offline_result):
            return Done(outcomes)
        outcomes.append(_reconcile_one(store, episode, offline_result))
        episode.uploaded += 1
    # Each batch describes the partition anew: when it healed, and which peers were reachable. `uploaded_stamp` is set
    # once the upload is complete. The description is then final, unless a restarted peer brings further results.
    if fresh or not episode.uploaded_stamp:
        episode.episode = command.episode
    # A peer repeats its last batch if it has missed the reply. That must not move the time of completion or expiry.
    if command.last and not episode.uploaded_stamp:
        episode.uploaded_stamp = store.now.stamp
        # The count stays the same, but the call closes the episode if it has no open conflict, which starts its expiry.
        episodes.count_open_conflicts(store, episode, change=0)
    return Done(outcomes)


def _is_foreign(store: Store, offline_result: OfflineResult) -> bool:
    """Return whether a result is for a new task in a namespace that another shard owns."""
    rejection = rejection_of(check_owned, store, () if offline_result.new is None else (offline_result.new.namespace,))
    return rejection is not None and rejection.reason == "cross_shard"


def _reconcile_one(store: Store, episode: ReconciliationRecord, offline_result: OfflineResult) -> str:
    """Apply one uploaded result, count it in `episode`, and return what became of it.

    The result is `adopted` by an unfinished task of the cluster, or `imported` together with a task that is new to the
    cluster. Otherwise, it is a `duplicate`, causes a `conflict`, or is `rejected` because it belongs to another shard.
    A rejected result is not counted here.
    """
    if _is_foreign(store, offline_result):
        return "rejected"
    match = match_task(store, offline_result)
    if match.is_duplicate:
        episode.known += 1
        return "duplicate"
    if match.cause is not None:  # The result conflicts with the state of the task.
        decide(store, conflicts.create(store, episode, offline_result, match))
        return "conflict"
    if match.task is not None:
        adopt(store, match.task, offline_result)
        episode.joined += 1
        return "adopted"
    assert offline_result.new is not None
    if store.namespaces.records and rejection_of(namespaces.check_quotas, store, (offline_result.new,)):
        # The task has already run, so it is too late to reject it for a quota.
        episode.over_quota += 1
    adopt(store, admit(store, offline_result.new), offline_result)
    episode.taken += 1
    return "imported"


def _check_admissible(store: Store, command: Reconcile, offline_result: OfflineResult) -> None:
    """Reject a result that cannot be applied now, but that the peer can upload again later."""
    if conflicts.is_full(store):
        raise Rejection("too_many_conflicts", limit=conflicts.CONFLICTS_MAX)
    # `check_owned` makes the peer retry if this shard is inactive or replaced. A result for another shard skips the
    # check, or the peer would retry it forever. `_reconcile_one` reports that result as rejected.
    if offline_result.new is not None and not _is_foreign(store, offline_result):
        check_owned(store, (offline_result.new.namespace,))
    # If the result's task is not in the state, it may have ended, so the peer has searched its history for it.
    # `check_lookup` rejects a search that is too old, because it could have missed a task that has left the state.
    if find_in_state(store, offline_result) is None:
        store.check_lookup(command.lookup_index)
    # The tasks that the handler has submitted come with their own search, for their keys and dependencies.
    for op in offline_result.ops:
        if isinstance(op, StageTasks):
            store.check_lookup(op.lookup_index)
