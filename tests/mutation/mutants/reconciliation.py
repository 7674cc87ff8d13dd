"""Deliberate bugs in how results computed without a quorum are reconciled after a network partition heals."""

from typing import Any

from quorate.consensus.fsm.reconciliation import conflict_policies
from tests.mutation.patch import Patcher


def merge_without_version_check(patch: Patcher) -> None:
    """Commit the merge of two conflicting results even if the task's stored result changed in the meantime."""
    commit = conflict_policies._commit_merged

    def mutated(store: Any, conflict: Any, merged: Any) -> None:
        task = conflict_policies.current_task(store, conflict)
        conflict.merge_base = 0 if task is None else task.end_seq
        commit(store, conflict, merged)

    patch.setattr(conflict_policies, "_commit_merged", mutated)
