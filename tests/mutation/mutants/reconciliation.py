"""Mistakes in what the log makes of the deeds of islands."""

from typing import Any

from quorate.consensus.fsm.reconciliation import conflict_policies, conflicts, lookup, upload
from tests.mutation.patch import Patcher


def drop_what_is_in_conflict(patch: Patcher) -> None:
    """What an island did against the cluster's word leaves no trace."""
    hear = upload._reconcile_one

    def in_silence(store: Any, branch: Any, deed: Any) -> str:
        met = lookup.match_task(store, deed)
        return "conflict" if met.cause is not None and not met.is_duplicate else hear(store, branch, deed)

    patch.setattr(upload, "_reconcile_one", in_silence)


def let_the_first_to_tell_win(patch: Patcher) -> None:
    """Whose result stands hangs on who healed first."""

    def for_the_cluster(store: Any, conflict: Any, *_: Any) -> None:
        conflicts.settle(store, conflict, "cluster")

    patch.setattr(conflict_policies, "_compare", for_the_cluster)


def merge_without_compare(patch: Patcher) -> None:
    """A merged result replaces whatever stands by then, also what was not part of it."""
    commit = conflict_policies._commit_merged

    def blind(store: Any, conflict: Any, merged: Any) -> None:
        task = conflict_policies.current_task(store, conflict)
        conflict.merge_base = 0 if task is None else task.end_seq
        commit(store, conflict, merged)

    patch.setattr(conflict_policies, "_commit_merged", blind)


def hear_every_deed_anew(patch: Patcher) -> None:
    """The state neither remembers how far it has heard a branch, nor knows an end when it hears it again."""
    hear, meet = upload._reconcile_one, lookup.match_task

    def forgetful(store: Any, branch: Any, deed: Any) -> str:
        heard: str = hear(store, branch, deed)
        branch.told = -1  # and one more is none
        return heard

    def as_if_new(store: Any, deed: Any) -> Any:
        met = meet(store, deed)
        return lookup.TaskMatch(met.task, met.cause)

    patch.setattr(upload, "_reconcile_one", forgetful)
    patch.setattr(upload, "match_task", as_if_new)
