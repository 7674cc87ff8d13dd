"""Manual retries. A task keeps its ID, and a workflow continues from one point of its journal or starts again.

Invariants:
- `plan_retry` alone decides whether a retry is possible. A preview calls it too, so the two agree.
- A call whose error a workflow has received is retried only through that workflow.
- A workflow starts again only after everything that it had left running has stopped.
"""

from typing import NamedTuple

from quorate.consensus.fsm.history import archive
from quorate.consensus.fsm.resources import namespaces
from quorate.consensus.fsm.store.ownership import check_owned
from quorate.consensus.fsm.store.store import FAILED, Store
from quorate.consensus.fsm.tasks import submit
from quorate.consensus.fsm.workflows import rewind
from quorate.consensus.protocol.commands import Done, Rejection, RetryTask
from quorate.scheduling.model.failures import has_failed_for_caller, retry_point_of, was_retried
from quorate.scheduling.model.retries import RetryFrom, RetryPoint, find_needed_choice
from quorate.scheduling.model.runtime import EMPTY_RUNTIME
from quorate.scheduling.model.task import NewTask, Task, UniqueKey, unique_key_of


class RetryPlan(NamedTuple):
    """A validated retry."""

    task: Task
    submission: submit.SubmissionPlan


def retry(store: Store, command: RetryTask) -> Done:
    """Retry a failed task. It keeps its ID, sequence number and attempt count."""
    # The proposer must have restored the task's archive from the history to the replicated state. This check is not in
    # `plan_retry`, because a preview of a retry also calls that function, and restores nothing.
    archive.check_restored(store, _find_failed(store, command))
    task, submission = plan_retry(store, command)
    submit.check_limits(store, submission)
    submit.retry_task(store, submission, task)
    return Done()


def plan_retry(store: Store, command: RetryTask) -> RetryPlan:
    """Validate a retry without changing the state. `retry` checks the limits, because they free up over time."""
    task = _find_failed(store, command)
    check_owned(store, (task.namespace,))
    namespaces.check_open(store, task.namespace)
    # The workflow has received this error and may have acted on it, for example by compensating a saga, so the child
    # can be retried only through its workflow.
    if task.lineage is not None and has_failed_for_caller(task):
        raise Rejection("call_of_workflow", task=task.id, workflow=task.lineage.parent)
    _check_superseded(store, task, command)
    check_choice(store, task, command.children, command.choice)
    _check_stopped(store, task, command.choice)
    _check_key_holders(store, task)
    submission = submit.SubmissionPlan(choice=command.choice)
    # The retry is planned like a submission, so that the code of `submit` can check it.
    submission.new[task.id] = NewTask(task.id, task.handler, task.args, task.namespace, after=task.after)
    _resolve_dependencies(store, submission, task, command)
    return RetryPlan(task, submission)


def check_choice(store: Store, task: Task, children: RetryPoint, choice: RetryFrom | None) -> None:
    """Reject the retry of an ended workflow if the operator has not made the `choice` that it requires.

    A workflow that cannot continue from its journal requires "start", which starts it again. One whose retry point is
    unsafe requires either "start" or "failure", which continues from that point anyway. The retry also continues child
    workflows, so their combined retry point (`children`) counts too.
    """
    point = retry_point_of(task).including(children)
    if needed := find_needed_choice(point, rewind.find_obstacle(store, task), choice):
        raise Rejection("needs_choice", task=task.id, choice=needed)


def _find_failed(store: Store, command: RetryTask) -> Task:
    """Return the failed task that a command names, or reject the command."""
    task = store.tasks.records.get(command.task) or submit.find_ended(store, command)
    # `ended_by` is the latest `end_seq` that a bulk retry has seen. A retried task with a higher one has failed again
    # since, and the same bulk retry must not run it a second time.
    has_failed_again = command.ended_by is not None and task.end_seq > command.ended_by
    if was_retried(task) and (task.state is not FAILED or has_failed_again):
        raise Rejection("already_retried", task=task.id, state=task.state)
    if task.id in store.tasks.records:
        raise Rejection("not_ended", task=task.id)
    if task.state is not FAILED:
        raise Rejection("not_failed", task=task.id, state=task.state)
    return task


def _check_stopped(store: Store, task: Task, choice: RetryFrom | None) -> None:
    """Reject the retry of a workflow while work from its failed run could still interfere with it.

    A workflow that starts again must wait until all of its abandoned children and its own handler have stopped. One
    that continues must wait only for the abandoned child workflows that the retry would repeat.
    """
    runtime = task.runtime or EMPTY_RUNTIME
    abandoned = store.workflows.abandoned.records.get(task.id)
    if choice == "start" and runtime.has_journal:
        # Only a task that has started as a workflow (`has_journal`) can start again. Its new calls have other IDs, so
        # they would not wait for the old ones.
        must_wait = abandoned is not None or task.id in store.stopping.records
    else:
        # An abandoned child workflow may still compensate or clean up. Repeating it could then need the operator's
        # choice (see `check_choice`), which cannot be known until it has ended.
        repeated = runtime.retry_outlook.repeated_workflows or ()
        must_wait = abandoned is not None and not set(abandoned.children).isdisjoint(repeated)
    if must_wait:
        raise Rejection("children_running", task=task.id)


def _check_superseded(store: Store, task: Task, command: RetryTask) -> None:
    """Reject the retry of a debounced task if a newer task has its unique key, because its arguments are outdated."""
    key = unique_key_of(task)
    if key is None or task.options is None or not task.options.debounce_ms:
        return
    newest_seq = max(
        command.newest_seq,  # The proposer has found this task in the history.
        (task.runtime or EMPTY_RUNTIME).successor_seq,  # This task was submitted before `task` ended.
        *store.unique_keys.iter_seqs(key),  # These tasks are unfinished.
        *_list_ended_since(store, command.lookup_index, key),  # These tasks have ended since the proposer's search.
    )
    if newest_seq > task.seq:
        raise Rejection("superseded_task", task=task.id)
    # Finding no newer task is conclusive only if the proposer's search was recent enough.
    store.check_lookup(command.lookup_index)


def _list_ended_since(store: Store, index: int, key: UniqueKey) -> list[int]:
    """List the `seq` of the tasks with a unique key that have ended after a log index."""
    ended = [tombstone.record for tombstone in store.history.tombstones.records.values() if tombstone.index > index]
    return [task.seq for task in ended if task is not None and unique_key_of(task) == key]


def _check_key_holders(store: Store, task: Task) -> None:
    """Reject a retry that would deadlock over its unique key.

    The retry has to wait until the tasks that now have the key have ended. If one of them depends on the retried task,
    directly or indirectly, each would wait for the other.
    """
    key = unique_key_of(task)
    holders = None if key is None else store.unique_keys.holders.get(key)
    if not holders:
        return
    # Search the tasks that wait for this one, directly or indirectly, for a holder of the key.
    pending = [task.id]
    seen = set[int]()
    while pending:
        for seq in store.graph.dependents.get(pending.pop(), ()):
            dependent = store.by_seq[seq]
            # A task stays in `dependents` after it has stopped waiting, and then cannot be part of the deadlock.
            if seq in seen or not dependent.pending_dependencies:
                continue
            if seq in holders:
                raise Rejection("unique_key_taken", task=task.id, holder=dependent.id)
            seen.add(seq)
            pending.append(dependent.id)


def _resolve_dependencies(store: Store, submission: submit.SubmissionPlan, task: Task, command: RetryTask) -> None:
    """Add to `submission` the outcomes of a retried task's dependencies that have left the replicated state.

    Reject the retry if neither the task's archive nor the proposer's history has such an outcome.
    """
    copy = archive.find_copy(store, task)
    archived = [] if copy is None else copy.dependencies
    # What the proposer has found in the history replaces the outcome that the task has archived.
    found = {finished.id: finished for finished in (*archived, *command.found)}
    for dependency in task.after:
        if dependency not in found and not store.knows_task(dependency):
            # If the dependency may have moved to the history since the proposer's search, this raises `stale_lookup`.
            store.check_lookup(command.lookup_index)
            raise Rejection("dependency_lost", task=task.id, dependency=dependency)
        submit.resolve_dependency(store, submission, found.get(dependency), dependency, command.lookup_index)
