"""Mistakes about what is kept beside tasks: staged effects, checkpoints, values, and what was forgotten."""

from collections.abc import Sequence

from msgspec.structs import replace

from quorate.consensus.fsm import dispatch
from quorate.consensus.fsm.records.core import Tombstone
from quorate.consensus.fsm.resources import kv
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import actions, checkpoint_retention, checkpoints, effects, tombstones, transitions
from quorate.consensus.protocol.commands import Applied, Refused, SaveCheckpoint
from quorate.consensus.replica.history import HistoryBackfill
from quorate.scheduling.model.effects import DeleteValue, PutValue
from quorate.scheduling.model.task import Task, TaskError
from tests.mutation.patch import Patcher

LATE_S = 3.0


def keep_values_of_an_attempt_that_was_refused(patch: Patcher) -> None:
    """The values that an attempt staged are put before its other operations are looked at."""
    commit = effects.commit

    def hasty(store: Store, task: Task, staged: list[effects.Operation]) -> Refused | TaskError | None:
        changes = kv.plan_changes(store, [one for one in staged if isinstance(one, PutValue | DeleteValue)])
        if not isinstance(changes, Refused):
            kv.apply_changes(store, changes, task.id, task.principal)
        return commit(store, task, staged)

    patch.setattr(effects, "commit", hasty)


def tell_events_that_were_not_committed(patch: Patcher) -> None:
    """The events of an attempt are told whatever becomes of the rest."""
    commit = effects.commit

    def talkative(store: Store, task: Task, staged: list[effects.Operation]) -> Refused | TaskError | None:
        why_not = commit(store, task, staged)
        if isinstance(why_not, TaskError):
            transitions.record_custom_event(store, task, "staged", "")
        return why_not

    patch.setattr(effects, "commit", talkative)


def save_under_any_fence(patch: Patcher) -> None:
    """Whoever still runs an attempt of a task saves for it."""

    def save_any(store: Store, command: SaveCheckpoint) -> Applied:
        task = store.tasks.records.get(command.task)
        return checkpoints.save(store, replace(command, fence=task.fence) if task is not None else command)

    patch.setitem(dispatch.APPLY, SaveCheckpoint, save_any)


def begin_from_the_oldest_checkpoint(patch: Patcher) -> None:
    """The first of those that are kept is handed out first."""
    handed_out = checkpoint_retention.resume_candidates
    patch.setattr(checkpoint_retention, "resume_candidates", lambda store, task: handed_out(store, task)[::-1])


def count_versions_by_key(patch: Patcher) -> None:
    """A value that was deleted and written again begins with version 1."""
    carry_out = kv.apply_changes

    def by_key(store: Store, changes: kv.KvChanges, task: str, principal: str) -> None:
        before = {key: store.values.records[key].version for key in changes.after if key in store.values.records}
        carry_out(store, changes, task, principal)
        for key in changes.after:
            record = store.values.records.get(key)
            if record is not None:
                record.version = before.get(key, 0) + 1

    patch.setattr(kv, "apply_changes", by_key)


def put_values_without_compare(patch: Patcher) -> None:
    """Whatever version was expected."""
    patch.setattr(kv, "_check_version", lambda _store, _change: None)


def keep_the_key_of_what_is_forgotten(patch: Patcher) -> None:
    """A forgotten task still answers for its key."""
    drop = tombstones.drop

    def drop_but_for_its_key(store: Store, stub: Tombstone) -> None:
        drop(store, stub)
        if stub.key:
            store.keys[stub.namespace, stub.key] = stub.id
            store.tombstones.put(stub.id, stub)

    patch.setattr(actions, "drop", drop_but_for_its_key)


def forget_in_words_only(patch: Patcher) -> None:
    """It is told as done, and nothing is forgotten."""
    patch.setattr(actions, "_purge_one", lambda _store, _task, _end_seq: "")


def let_history_forget_later(patch: Patcher) -> None:
    """A peer goes on finding for a while what the state has forgotten."""
    forget, step = HistoryBackfill.purge, HistoryBackfill.step
    late: dict[HistoryBackfill, list[tuple[float, int, Sequence[int]]]] = {}

    def note(self: HistoryBackfill, index: int, ends: Sequence[int]) -> None:
        late.setdefault(self, []).append((self._peer.now() + LATE_S, index, ends))

    def step_and_forget(self: HistoryBackfill, now: float) -> None:
        while late.get(self) and late[self][0][0] <= now:
            _, index, ends = late[self].pop(0)
            forget(self, index, ends)
        step(self, now)

    patch.setattr(HistoryBackfill, "purge", note)
    patch.setattr(HistoryBackfill, "step", step_and_forget)
