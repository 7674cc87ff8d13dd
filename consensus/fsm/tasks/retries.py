"""Manual retries, which resume a failed task or run a failed workflow again from the start.

Invariants:
- `plan_retry` alone decides what a retry does. A preview calls it too, so the two agree.
- A workflow is rerun at most once. The log entry that creates the new task also marks the original's record, and no
  command can use the unmarked record afterwards.
- A child workflow is rerun under its own ID, so the calls that its parent has completed are never repeated.
- A rerun starts only after everything that the original had left running has stopped.
- Tasks that depend on a rerun workflow depend on its new run once they are retried.
"""

from typing import NamedTuple

from msgspec.structs import replace

from quorate.consensus.fsm.resources import namespaces
from quorate.consensus.fsm.store import archive, retention, row_renewals
from quorate.consensus.fsm.store.indexes import EMPTY_RUNTIME, runtime_of
from quorate.consensus.fsm.store.ownership import check_owned
from quorate.consensus.fsm.store.store import FAILED, Store
from quorate.consensus.fsm.store.unread_signals import begin_rerun
from quorate.consensus.fsm.tasks import submit, transitions, workflows
from quorate.consensus.fsm.tasks.deadlines import deadline_for_retry
from quorate.consensus.fsm.tasks.retry_limits import (
    options_for_retry,
    policy_for_retry,
    queue_for_retry,
    timeout_for_retry,
)
from quorate.consensus.protocol.commands import Done, FinishRenewal, Rejection, RenewRow, RetryTask
from quorate.consensus.protocol.commands.tasks import RERUN
from quorate.scheduling.model.task import NewTask, Task, TaskId, unique_key_of


class RetryPlan(NamedTuple):
    """A validated retry."""

    task: Task
    submission: submit.SubmissionPlan
    is_rerun: bool
    """Whether the workflow, or a child that it repeats, runs again from the start."""


def retry(store: Store, command: RetryTask) -> Done:
    """Retry a failed task. Unless it runs again as a new task, it keeps its ID, sequence number and attempt count."""
    archive.check_restored(store, _find_failed(store, command))
    task, submission, is_rerun = plan_retry(store, command)
    submit.check_limits(store, submission)
    (run,) = submission.new
    if submission.rerun_of is None:
        task.deadline_ms = deadline_for_retry(store, task)
        submit.resume_task(store, submission, task)
    else:
        _rerun(store, submission, task, run)
    return Done([run, RERUN] if is_rerun else [run])


def plan_retry(store: Store, command: RetryTask) -> RetryPlan:
    """Decide what a retry does, or reject it. This changes nothing, and ignores the limits that free up over time."""
    task = _find_failed(store, command)
    runtime = task.runtime or EMPTY_RUNTIME
    check_owned(store, (task.namespace,))
    namespaces.check_open(store, task.namespace)
    if command.is_replaced:
        raise Rejection("call_replaced", task=task.id)
    if command.awaited_by is not None:
        # The workflow's journal has the error, so it may still compensate the call or make another one.
        if command.awaited_by not in store.tasks.records:
            raise Rejection("stale_lookup")
        raise Rejection("workflow_running", task=task.id, workflow=command.awaited_by)
    if command.abandoned_by is not None:
        raise Rejection("call_abandoned", task=task.id, workflow=command.abandoned_by)
    _check_superseded(store, task, command)
    obstacle = workflows.find_obstacle(store, task)
    is_rerun = bool(obstacle) or command.has_child_obstacle
    if is_rerun and not command.rerun:
        raise Rejection("not_retryable", task=task.id, obstacle=obstacle or "child")
    if obstacle and (task.id in store.abandoned.records or task.id in store.stopping.records):
        raise Rejection("children_running", task=task.id)
    if not command.rerun and _has_stopping_child_workflow(store, task):
        raise Rejection("children_running.workflow", task=task.id)
    submission = submit.SubmissionPlan(may_rerun=command.rerun)
    if obstacle and not runtime.is_child_workflow:
        new = _describe_rerun(store, task)
        submission.rerun_of, submission.types_digest, submission.with_options = task, task.types_digest, [new]
    else:
        _check_key_holders(store, task)
        new = NewTask(task.id, task.handler, task.args, task.namespace, after=task.after)
    submission.new[new.id] = new
    if task.after:
        # A workflow that is resumed must see the same dependencies as before.
        if obstacle or not runtime.has_journal:
            submission.aliases = {name: _find_latest_run(store, command, name) for name in task.after}
        submission.after[new.id] = tuple(dict.fromkeys([submission.aliases.get(name, name) for name in task.after]))
        _resolve_dependencies(store, submission, task, command)
    return RetryPlan(task, submission, is_rerun)


def _find_failed(store: Store, command: RetryTask) -> Task:
    if command.task in store.tasks.records:
        raise Rejection("not_ended", task=command.task)
    task = submit.find_ended(store, command)
    if task.state is not FAILED:
        raise Rejection("not_failed", task=task.id, state=task.state)
    if task.runtime is not None and task.runtime.rerun_as:
        raise Rejection("already_rerun", task=task.id, rerun=task.runtime.rerun_as)
    return task


def _has_stopping_child_workflow(store: Store, task: Task) -> bool:
    """Return whether a child workflow that a retry would repeat may still compensate, and thus need a rerun."""
    abandoned = store.abandoned.records.get(task.id)
    repeated = (task.runtime or EMPTY_RUNTIME).repeated_workflows
    return abandoned is not None and not set(repeated).isdisjoint(abandoned.children)


def _check_superseded(store: Store, task: Task, command: RetryTask) -> None:
    """Reject the retry of a debounced task if a newer task has its unique key, because its arguments are outdated."""
    key = unique_key_of(task)
    if key is None or task.options is None or not task.options.debounce_ms:
        return
    seqs = [command.newest_seq, (task.runtime or EMPTY_RUNTIME).successor_seq, *store.unique_keys.get(key, ())]
    seqs += [seq for _, seq in store.key_queues.get(key, ())]
    for ended in store.tombstones.records.values():
        if ended.index > command.lookup_index and (record := ended.record) and unique_key_of(record) == key:
            seqs.append(ended.seq)  # It has ended since the proposer's lookup.
    if max(seqs) > task.seq:
        raise Rejection("superseded_task", task=task.id)
    store.check_lookup(command.lookup_index)


def _check_key_holders(store: Store, task: Task) -> None:
    """Reject a retry that would wait for its unique key forever, because a task with that key would wait for it."""
    key = unique_key_of(task)
    holders = None if key is None else store.unique_keys.get(key)
    if not holders:
        return
    pending, seen = [task.id], set[int]()
    while pending:
        for seq in store.dependents.get(pending.pop(), ()):
            dependent = store.by_seq[seq]
            if seq in seen or not dependent.pending_dependencies:
                continue
            if seq in holders:
                raise Rejection("unique_key_taken", task=task.id, holder=dependent.id)
            seen.add(seq)
            pending.append(dependent.id)


def _find_latest_run(store: Store, command: RetryTask, task: TaskId) -> TaskId:
    """Follow the reruns of a dependency, including those that have begun since the proposer's lookup."""
    latest = command.reruns.get(task, task)
    while (found := store.find_task(latest)) is not None and found.runtime is not None and found.runtime.rerun_as:
        latest = TaskId(found.runtime.rerun_as)
    return latest


def _resolve_dependencies(store: Store, submission: submit.SubmissionPlan, task: Task, command: RetryTask) -> None:
    copy = archive.find_copy(store, task)
    found = {finished.id: finished for finished in (*(copy.dependencies if copy else ()), *command.found)}
    (after,) = submission.after.values()
    for dependency in after:
        if not (dependency in found or dependency in store.tasks.records or dependency in store.tombstones.records):
            store.check_lookup(command.lookup_index)
            raise Rejection("dependency_lost", task=task.id, dependency=dependency)
        submit.resolve_dependency(store, submission, found.get(dependency), dependency, command.lookup_index)


def _describe_rerun(store: Store, task: Task) -> NewTask:
    """Return the request for a new run. The idempotency key, start time and past time limits stay with the original."""
    options = options_for_retry(store, task)
    return NewTask(
        store.derive_unused_id(task.id, f"rerun/{task.seq}"),
        task.handler,
        task.args,
        task.namespace,
        queue_for_retry(store, task),
        task.priority,
        deadline_ms=deadline_for_retry(store, task),
        timeout_ms=timeout_for_retry(store, task),
        after=task.after,
        run_after_failure=task.run_after_failure,
        retry=policy_for_retry(store, task),
        labels=task.labels,
        principal=task.principal,
        trace=task.trace,
        options=options and replace(options, expires_in_ms=0, expires_at_ms=0),
        has_recorded_arguments=task.has_recorded_arguments,
        own_options=(task.runtime or EMPTY_RUNTIME).own_options,
    )


def _rerun(store: Store, submission: submit.SubmissionPlan, original: Task, run: TaskId) -> None:
    transitions.deliver_signals(store, begin_rerun(store, original, run))
    runtime, footprint = runtime_of(original), retention.footprint_of(original)
    runtime.rerun_as, runtime.dropped_signals = run, 0
    archive.drop_copy(store, original.id)
    transitions.replace_row(store, original, footprint)
    if row_renewals.original_of(original):
        row_renewals.renew_calls(store, original)  # The earlier runs must last as long as this new row.
    submit.apply_submission(store, submission, original.lineage)
    if run in store.tasks.records:
        row_renewals.schedule(store, run, original.ended_age)


# --- keeping what a retry needs


def renew_row(store: Store, command: RenewRow) -> None:
    """Begin the retention period of an ended task again. One that has been retried or deleted meanwhile is ignored."""
    if command.task in store.tasks.records:
        return
    try:
        task = submit.find_ended(store, RetryTask(command.task, command.record, command.lookup_index))
    except Rejection as rejection:
        if rejection.outcome.reason != "not_found":
            raise
        return
    is_recent = retention.find_floor(store, retention.current_age(store)).retains(task)
    if task.is_failure and is_recent and retention.is_retained(store, retention.footprint_of(task)):
        archive.check_restored(store, task)
        if (renewal := store.row_renewals.records.get(task.id)) is not None and renewal.successor_seq:
            runtime_of(task).successor_seq = renewal.successor_seq
        transitions.renew_failure(store, task)


def finish_renewal(store: Store, command: FinishRenewal) -> None:
    renewal = store.row_renewals.records.get(command.task)
    if renewal is None or renewal.number != command.number or renewal.since_age is not None:
        return
    store.row_renewals.drop(command.task)
    if command.task in store.tasks.records:
        row_renewals.schedule(store, command.task, retention.current_age(store))
