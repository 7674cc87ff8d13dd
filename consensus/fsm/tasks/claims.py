"""The `Claim` command, which grants ready tasks to a peer by compare-and-set, and `WithdrawClaim`, which undoes it.

Invariant: a claim succeeds only if the task is ready, eligible and not expired, its attempt count is still the one that
the peer observed, and the peer has a live session with a free slot. Every successful claim gets a fencing token greater
than all earlier ones.
"""

from quorate.consensus.fsm.lifecycle import transitions
from quorate.consensus.fsm.lifecycle.transitions import check_fence
from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.resources.rollouts import override_version
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import BLOCKED, READY, Store
from quorate.consensus.fsm.store.versions import allowed_versions, pinned_version
from quorate.consensus.fsm.tasks.deadlines import has_expired
from quorate.consensus.fsm.tasks.dependencies import notify_early
from quorate.consensus.fsm.tasks.eligibility import blocking_reason, class_blocking_reason
from quorate.consensus.fsm.workflows import journals, runs
from quorate.consensus.protocol.commands import (
    Claim,
    Done,
    WithdrawClaim,
)
from quorate.scheduling.model.options import TaskOptions, Throttle
from quorate.scheduling.model.task import Task


def claim(store: Store, command: Claim) -> Done:
    """Grant ready tasks to a peer. The result has one fencing token per task, or "" if that task was not granted.

    The command names each task with the number of attempts that the peer has seen, so that an outdated claim fails.
    If a task's arguments do not fit the handler version that a rollout selects, the command also names the version to
    use instead. A granted workflow additionally begins or continues its journal.
    """
    session = store.session_of(command)
    tasks = store.tasks.records
    fences = []
    for task_id, attempts in command.tasks:
        task = tasks.get(task_id)
        if task is not None and task.state is BLOCKED:
            # The last dependency may have ended earlier in this log entry. Housekeeping would make the task ready only
            # after the entry, which is too late for this claim.
            notify_early(store, task)
        if task is None or task.state is not READY or task.started_attempts != attempts:
            fences.append("")
            continue
        # This looks up `task.current_handler`, but saves the call of that property for a task without a `runtime`.
        handler = store.handlers.records.get(task.handler if task.runtime is None else task.current_handler)
        if handler is not None and handler.declared is not None and handler.declared.options is not None:
            # This precedes `_is_blocked`, so that a newly adopted throttle already applies to this claim.
            _adopt_throttle(store, task, handler.declared.options.throttle)
        version = command.versions.get(task_id, "")
        if session.running >= session.slots or has_expired(store, task) or _is_blocked(store, task, session, version):
            fences.append("")
            continue
        transitions.start(store, task, session)
        task.delegated = command.delegated
        if version:
            override_version(store, task, version)
        declared = None if handler is None else handler.declaration_on(session.peer)
        is_workflow = declared is not None and declared.is_workflow and not task.is_in_failure_handler
        # Only a started workflow has a pinned version. It stays a workflow even if this peer declares it otherwise.
        if is_workflow or pinned_version(store, task):
            runs.begin_attempt(store, task)
        fences.append(str(task.fence))
    return Done(fences)


def _adopt_throttle(store: Store, task: Task, declared: Throttle | None) -> None:
    """Give a ready task the throttle that its current handler declares.

    A task lacks that throttle if it was accepted before the declaration, or if its current handler is now its failure
    handler. A workflow that has already started counts against the throttle from now until it ends, even if that
    exceeds the limit.
    """
    if declared is None or task.throttle == declared:
        return
    if task.throttle is not None and not task.is_in_failure_handler:
        return  # The throttle with which a task was accepted takes precedence.
    with store.reorder(task):
        store.throttle_index.adjust(task, -1)
        task.options = task.options or TaskOptions()  # The indexes look for a throttle only in tasks with options.
        runtime_of(task).throttle = declared
        store.throttle_index.adjust(task, 1)
        record = journals.find_open(store, task.id)
        if record is not None and record.has_started:
            runs.hold_throttle(store, task)


def _is_blocked(store: Store, task: Task, session: PeerSession, version: str) -> bool:
    """Return whether a task may not start on a peer. `version` replaces the one that a rollout selects, if given."""
    if not version:
        return bool(blocking_reason(store, task, session))
    return version not in allowed_versions(store, task, session) or bool(class_blocking_reason(store, task, session))


def withdraw(store: Store, command: WithdrawClaim) -> None:
    """Undo a claim. If it was delegated, make placement avoid its peer until that peer updates its session.

    A delegated claim is one that another peer has made on behalf of the peer that was to run the task. Because
    the attempt has not begun, its start is refunded to the throttle's rate limit, unless that has a short window.
    """
    task = check_fence(store, command)
    session = store.sessions.records.get(task.peer)
    if session is not None and task.delegated:
        store.sessions.touch(session.peer)
        session.missed_claim = True
    transitions.withdraw(store, task, command.reason)
