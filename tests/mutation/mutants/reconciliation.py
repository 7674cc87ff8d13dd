"""Deliberate bugs in how results computed without a quorum are reconciled after a network partition heals."""

from typing import Any

from quorate.consensus.fsm.reconciliation import conflict_policies, conflicts, upload
from tests.mutation.patch import Patcher


def merge_without_version_check(patch: Patcher) -> None:
    """Commit the merge of two conflicting results even if the task's stored result changed in the meantime."""
    commit = conflict_policies._commit_merged

    def mutated(store: Any, conflict: Any, merged: Any) -> None:
        task = conflict_policies.current_task(store, conflict)
        conflict.merge_base = 0 if task is None else task.end_seq
        commit(store, conflict, merged)

    patch.setattr(conflict_policies, "_commit_merged", mutated)


def skip_offline_result_dedup(patch: Patcher) -> None:
    """Process a result from a minority partition again each time its upload is repeated."""
    original, original_match = upload._reconcile_one, conflicts.match_task

    def mutated(store: Any, episode: Any, result: Any) -> str:
        outcome: str = original(store, episode, result)
        episode.uploaded = -1  # The caller adds 1, so the count of uploaded results stays at 0.
        return outcome

    def as_if_new(store: Any, result: Any) -> Any:
        match = original_match(store, result)
        return conflicts.TaskMatch(match.task, match.cause)

    patch.setattr(upload, "_reconcile_one", mutated)
    patch.setattr(upload, "match_task", as_if_new)
