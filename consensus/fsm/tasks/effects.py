"""Atomic commit of an attempt's staged side effects together with its result.

A staged side effect is a change that a handler requests while it runs, such as a key-value write or a new task.

Invariant: all side effects are validated before any is applied. If one is rejected, none is applied and the attempt
fails with a `StagedRefused` error. The exception is `stale_lookup`, which rejects the whole command and leaves the
attempt running, so that the peer can repeat its outdated lookup in the task history.
"""

from collections.abc import Sequence
from contextlib import suppress

import msgspec

from quorate.consensus.fsm.coordination.barriers import arrive, validate_arrival
from quorate.consensus.fsm.coordination.wait_queues import find_holder, remove_ticket
from quorate.consensus.fsm.lifecycle import transitions
from quorate.consensus.fsm.records.conflicts import NO_TASK
from quorate.consensus.fsm.records.coordination import LockTicket, attempt_lease
from quorate.consensus.fsm.resources import kv
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import record_from
from quorate.consensus.fsm.tasks import checkpoints
from quorate.consensus.fsm.tasks.submit import SubmissionPlan, apply_submission, plan_submission
from quorate.consensus.protocol.commands import Arrive, Refused, Rejection, StageTasks
from quorate.scheduling.messages import coded
from quorate.scheduling.model.effects import (
    Checkpoint,
    CustomEvent,
    Effect,
    StagedArrival,
    StagedRelease,
)
from quorate.scheduling.model.task import Task, TaskError, TaskId, lineage_below

Operation = StageTasks | Effect


class StagedEffects(msgspec.Struct):
    """The side effects that an attempt staged, which are validated together before any of them is applied.

    Create one object for each commit, call `validate` and then, if that has not raised, `apply`. `lease` is the
    attempt's lease, which must hold the locks that it releases. `task` is the attempt's task, whose unique key counts
    as free for the staged tasks. The fields from `kind` on hold what has been validated.
    """

    store: Store
    lease: str
    task: TaskId = NO_TASK
    append_number: int | None = None
    """The number of the workflow's journal append that commits the effects, or None if a result commits them."""
    kind: str = "submission"
    """The kind of side effect that is being validated, so that an error can name the one that was rejected."""
    tasks: SubmissionPlan | None = None
    changes: kv.KvChanges | None = None
    checkpoint: Checkpoint | None = None
    events: list[CustomEvent] = []
    releases: list[LockTicket] = []
    arrivals: list[Arrive] = []

    def validate(self, staged: Sequence[Operation]) -> None:
        """Raise `Rejection` unless all side effects can be applied. The replicated state is not changed.

        The validated effects are kept in this object for `apply`. After a rejection, `kind` names the kind of effect
        that was rejected.
        """
        if stages := [op for op in staged if isinstance(op, StageTasks)]:
            tasks = tuple([new for stage in stages for new in stage.tasks])
            found = tuple([dependency for stage in stages for dependency in stage.found])
            # Each stage has its own search of the peer's history. The oldest decides whether `found` is outdated.
            lookup_index = min([stage.lookup_index for stage in stages])
            self.tasks = plan_submission(self.store, tasks, lookup_index, found, ending=self.task)
        self.kind = "value"
        if writes := [op for op in staged if isinstance(op, kv.Change)]:
            self.changes = kv.plan_changes(self.store, writes)
        self.kind = "checkpoint"
        for checkpoint in [op for op in staged if isinstance(op, Checkpoint)]:
            checkpoints.validate(self.store, checkpoint)
            self.checkpoint = checkpoint
        self.kind = "release"
        self.releases = [self._held_ticket(op) for op in staged if isinstance(op, StagedRelease)]
        self.kind = "arrival"
        # A barrier ignores an arrival with a repeated key. A workflow can commit several times in one attempt, so its
        # key includes `append_number`.
        key = self.lease if self.append_number is None else f"{self.lease}/{self.append_number}"
        for arrival in [op for op in staged if isinstance(op, StagedArrival)]:
            if any((arrival.namespace, arrival.name) == (other.namespace, other.name) for other in self.arrivals):
                raise Rejection("arrived_twice", name=arrival.name)
            # The arrival has no lease, so that it still counts after the attempt has ended.
            self.arrivals.append(record_from(arrival, Arrive, key=key, lease=""))
            validate_arrival(self.store, self.arrivals[-1], preceding=len(self.arrivals) - 1)
        self.events = [op for op in staged if isinstance(op, CustomEvent)]

    def _held_ticket(self, op: StagedRelease) -> LockTicket:
        """Return the ticket that a staged release names, or reject the release if this attempt is not the holder."""
        # The attempt's own tickets only shorten the search, so `find_holder` may still return another owner's ticket.
        own_ticket_numbers = self.store.leases.requests.get(self.lease, [])
        ticket = find_holder(self.store, (op.kind, op.namespace, op.name), op.fence, own_ticket_numbers)
        if ticket is None or ticket.lease != self.lease:
            raise Rejection("not_held.owner", kind=op.kind, name=op.name, fence=op.fence)
        return ticket

    def apply(self, task: Task) -> None:
        """Apply the validated side effects on behalf of `task`."""
        store = self.store
        for ticket in self.releases:
            # The handler may have staged the same release twice.
            if ticket.number in store.locks.tickets.records:
                remove_ticket(store, ticket, "released")
        for arrival in self.arrivals:
            # A barrier rejects an arrival that reuses the idempotency key of an earlier one of the same participant.
            # `validate` does not check this, and it is too late to reject all effects, so only the arrival is skipped.
            with suppress(Rejection):
                arrive(store, arrival)
        if self.changes is not None:
            kv.apply_changes(store, self.changes, task.id, task.principal)
        if self.checkpoint is not None:
            checkpoints.append(store, task, self.checkpoint, is_final=True)
        for event in self.events:
            store.tasks.touch(task.id)
            detail = f"{event.name} {event.data}" if event.data else event.name
            transitions.record_event(store, task, transitions.CUSTOM_EVENT, detail)
        if self.tasks is not None:
            apply_submission(store, self.tasks, lineage_below(task))


def commit(store: Store, task: Task, staged: list[Operation]) -> TaskError | None:
    """Apply all side effects that an attempt staged, or none of them.

    Return None on success, or a `TaskError` if a side effect is invalid and the attempt must fail. Raise `Rejection`
    if the peer checked the staged tasks against an outdated task history and must check them again.
    """
    effects = StagedEffects(store, attempt_lease(task), task.id)
    try:
        effects.validate(staged)
    except Rejection as rejection:
        if rejection.outcome.reason == "stale_lookup":
            raise
        return error_of(effects.kind, rejection.outcome)
    effects.apply(task)
    return None


def error_of(kind: str, rejection: Refused) -> TaskError:
    """Return the error with which an attempt fails because one of its side effects was rejected."""
    message = coded("attempt.staged_rejection", kind=kind).because(rejection.message)
    return TaskError.detected("StagedRefused", message, rejection.reason)
