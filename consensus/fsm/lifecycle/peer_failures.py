"""Records of how the cluster recovered: reports on peer failures, and the recovery plans of tasks.

A report tracks a peer's failure from its detection until every interrupted task has restarted or ended. A plan records
what was decided after a task's failure and whether it worked.

Invariants:
- Reports are derived only from the log, so they are identical on all peers. They do not influence requeueing or
  placement.
- A graceful shutdown is not a failure. The loss of a temporary peer gets no report, because it never returns, and such
  losses would displace the reports on the other peers.
- Only a task's latest plan can still be waiting for its outcome. Before setting that outcome, callers must call
  `store.tasks.touch` to mark the task as changed.
"""

import math
from collections.abc import Sequence

import msgspec

from quorate.consensus.fsm.records.core import FailoverPlan, PeerFailure, PeerFailureKind, PeerSession
from quorate.consensus.fsm.resources.priority import expected_ms
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import record_from
from quorate.consensus.protocol.commands import PlannedRecovery
from quorate.consensus.protocol.events import PeerFailureEvent
from quorate.consensus.protocol.members import is_temporary
from quorate.scheduling.model.runtime import RecoveryPlan
from quorate.scheduling.model.task import State, Task

MAX_RECORDS = 100
REASSIGN_MS = 100
"""Estimated time for peers with free slots to claim requeued tasks."""
MAX_UNSERVED = 16


def assess(store: Store, session: PeerSession, kind: PeerFailureKind, lost: Sequence[Task], correlated: bool) -> None:
    """Create the report on a peer failure. `lost` lists the tasks that the peer was running.

    The caller must already have removed the peer's session, and requeued, held or failed those tasks.
    `correlated` says whether the peer probably failed together with another one.
    """
    if is_temporary(session.peer):
        return
    if len(store.peer_failures.reports.records) >= MAX_RECORDS:
        store.peer_failures.reports.drop(min(store.peer_failures.reports.records))
    store.now.failures += 1
    requeued = [task for task in lost if task.state in (State.READY, State.SCHEDULED)]
    unserved = _list_unserved_handlers(store, requeued)
    plan: FailoverPlan = "none"
    if requeued:
        # The tasks either await a peer that has their handler, or can all run on the remaining peers.
        plan = "await" if unserved else "elsewhere"
    failure = PeerFailure(
        number=store.now.failures,
        peer=session.peer,
        incarnation=session.incarnation,
        kind=kind,
        stamp=store.now.stamp,
        at_elapsed=store.now.elapsed,
        correlated=correlated,
        lost=len(lost),
        quarantined=sum(task.state is State.HELD for task in lost),
        dependents=sum(len(store.graph.dependents.get(task.id, ())) for task in lost),
        unserved=unserved[:MAX_UNSERVED],
        plan=plan,
        expected_ms=_estimate_recovery_ms(store, requeued) if plan == "elsewhere" else 0,
        open=sorted(task.id for task in requeued),
        recovered_elapsed=0 if requeued else store.now.elapsed,
    )
    store.peer_failures.reports.put(failure)
    _emit(store, "assessed", failure)


def record_recovery(store: Store, task: Task) -> None:
    """Update a peer failure report when one of the tasks that the failure interrupted restarts or ends."""
    failure = store.peer_failures.mark_recovered(task.id)
    if failure is not None and not failure.open:  # This was the last of the interrupted tasks.
        failure.recovered_elapsed = store.now.elapsed
        _emit(store, "recovered", failure)


def record_return(store: Store, peer: str) -> None:
    """Add the time of a peer's return to the report on its latest failure. Only the first return is recorded."""
    reports = store.peer_failures.reports
    numbers = [failure.number for failure in reports.records.values() if failure.peer == peer]
    if not numbers:
        return
    latest = reports.records[max(numbers)]
    if not latest.returned_elapsed:
        reports.touch(latest.number)
        latest.returned_elapsed = store.now.elapsed
        _emit(store, "returned", latest)


def _list_unserved_handlers(store: Store, tasks: Sequence[Task]) -> list[str]:
    """Return the handlers of `tasks` that no live peer provides."""
    served = {handler for session in store.sessions.records.values() for handler in session.info.handlers}
    return sorted({task.current_handler for task in tasks} - served)


def _estimate_recovery_ms(store: Store, tasks: Sequence[Task]) -> int:
    """Estimate the time until all `tasks` have started, assuming that no other tasks are waiting."""
    slots = sum(session.slots for session in store.sessions.records.values())
    free_slots = sum(max(0, session.slots - session.running) for session in store.sessions.records.values())
    # Without any slots, there is no basis for an estimate.
    if len(tasks) <= free_slots or not slots:
        return REASSIGN_MS
    mean_ms = sum(expected_ms(store, task.current_handler) for task in tasks) // len(tasks)
    rounds = math.ceil((len(tasks) - free_slots) / slots)
    return REASSIGN_MS + rounds * mean_ms


def _emit(store: Store, kind: str, failure: PeerFailure) -> None:
    store.output.events.append(
        PeerFailureEvent(kind, failure.number, failure.peer, failure.incarnation, store.now.stamp)
    )


MAX_PLANS = 4
"""Number of recent plans retained per task."""


def add_plan(store: Store, task: Task, planned: PlannedRecovery, action: str = "") -> None:
    """Record the recovery decision for the task's latest failure, and that the previous decision has not worked.

    `action` replaces the planned action with one that no strategy can choose, such as "cancel".
    """
    store.tasks.touch(task.id)
    close_plan(task, "failed_again")
    runtime = runtime_of(task)
    dependents = len(store.graph.dependents.get(task.id, ()))
    plan = record_from(
        planned,
        RecoveryPlan,
        action=action or planned.action,
        attempt=task.attempt,
        dependents=dependents,
        at_elapsed=store.now.elapsed,
    )
    # Build a new list, because a record passed to history may still reference the old one.
    runtime.plans = [*runtime.plans, plan][-MAX_PLANS:]


def close_plan(task: Task, outcome: str) -> None:
    """Record whether the action taken after the task's latest failure worked, unless that is already recorded."""
    if task.runtime is None or not task.runtime.plans or task.runtime.plans[-1].outcome:
        return
    last = msgspec.structs.replace(task.runtime.plans[-1], outcome=outcome)
    task.runtime.plans = [*task.runtime.plans[:-1], last]
