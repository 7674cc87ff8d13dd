"""Tasks that settle a conflict: one that makes one result of two, one that undoes what an island did.

Law: they are tasks like all others, with retries; the results they are handed are kept as long as they live. If they
fail in the end a person is asked.
"""

from quorate.consensus.fsm.reconciliation import conflicts
from quorate.consensus.fsm.records.conflicts import ConflictRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.submit import SubmissionPlan, apply_submission, restore_tombstone
from quorate.consensus.protocol.commands import FinishedDependency
from quorate.scheduling.model import ulid
from quorate.scheduling.model.task import NewTask, Retry, State, Task, TaskId

MERGE_RETRIES = 20
ID_ENTROPY = 1 << 79
"""In place of the chance in an id: the state draws none."""


def merge(store: Store, conflict: ConflictRecord, task: Task | None) -> None:
    """The handler is called with two keywords, `cluster` and `island`: the results."""
    terms = conflict.options
    if task is None or terms is None or not terms.merge:
        conflicts.set_phase(store, conflict, "asked", detail="there is nothing to merge, or nobody who could")
        return
    results = _store_result(store, task.result), _store_result(store, conflict.island.result)
    args = b'{"cluster":{"$result":"%s"},"island":{"$result":"%s"}}' % tuple([one.encode() for one in results])
    new = NewTask(
        _new_id(store),
        terms.merge,
        args,
        namespace=task.namespace,
        queue=task.queue,
        priority=task.priority,
        after=results,
        timeout_ms=task.timeout_ms,
        retry=Retry(max=MERGE_RETRIES),
        labels=task.labels,
        principal=conflict.principal,
    )
    _submit(store, new)
    conflicts.set_phase(store, conflict, "merging", new.id)
    conflict.merge_base = task.end_seq


def compensate(store: Store, conflict: ConflictRecord) -> None:
    """As a step of a saga is undone; what its arguments say of its own result is the island's."""
    deed, how = conflict.offline_result, None if conflict.options is None else conflict.options.undo
    if deed is None or how is None:
        conflicts.set_phase(store, conflict, "asked", detail="nobody has said how it is undone")
        return
    result = _store_result(store, conflict.island.result)
    new = NewTask(
        _new_id(store),
        how.handler,
        how.args.replace(deed.task.encode(), result.encode()),  # ids are equally long
        namespace=conflict.namespace,
        queue=how.queue,
        after=(result,),
        run_after_failure=True,
        timeout_ms=how.timeout_ms,
        retry=Retry(max=how.retries),
        principal=conflict.principal,
    )
    _submit(store, new)
    conflicts.set_phase(store, conflict, "undoing", new.id)


def _store_result(store: Store, result: bytes | None) -> TaskId:
    """Under an id of its own, for whoever names it in `after`."""
    name = _new_id(store)
    restore_tombstone(store, FinishedDependency(name, State.FAILED if result is None else State.SUCCEEDED, result))
    return name


def _new_id(store: Store) -> TaskId:
    store.now.reconciled += 1
    return ulid.make(store.wall_ms, ID_ENTROPY | store.now.reconciled)


def _submit(store: Store, new: NewTask) -> None:
    apply_submission(store, SubmissionPlan(ids=[new.id], new={new.id: new}, after={new.id: new.after}))
