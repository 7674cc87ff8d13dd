"""Deliberate bugs in delegated claims, in claims for successors and in routing tasks by their arguments."""

from collections.abc import Sequence

from quorate.consensus.execution import attempts, delegation
from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.execution.delegation import DelegatedClaims
from quorate.consensus.fsm import StateMachine, dispatch
from quorate.consensus.fsm.records.core import HandlerRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import claims, leases, transitions
from quorate.consensus.protocol.commands import PeerDescriptor, WithdrawClaim
from quorate.scheduling.model.task import NewTask, Task, TaskId
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def start_without_confirmation(patch: Patcher) -> None:
    """Start an attempt that another peer claimed for this one without waiting for the leader's confirmation."""
    patch.setattr(DelegatedClaims, "await_confirmation", DelegatedClaims._start_if_current)


def lower_attempt_on_withdrawal(patch: Patcher) -> None:
    """Take a withdrawn claim off the task's attempt number."""

    def mutated(store: Store, command: WithdrawClaim) -> None:
        claims.withdraw(store, command)
        task = store.tasks.records[command.task]
        task.attempt, task.delegated = task.attempt - 1, False

    patch.setitem(dispatch.APPLY, WithdrawClaim, mutated)


def confirm_unacknowledged_claims(patch: Patcher) -> None:
    """Confirm a delegated claim although the chosen peer has not acknowledged its log entry."""
    patch.setattr(DelegatedClaims, "_is_acknowledged", always(True))


def wait_forever_for_confirmation(patch: Patcher) -> None:
    """Keep a delegated claim although its confirmation never arrives."""
    patch.setattr(delegation, "CONFIRM_HEARTBEATS", 1_000_000)


def start_without_free_worker(patch: Patcher) -> None:
    """Start a delegated attempt although the peer has no slot for it."""
    patch.setattr(AttemptManager, "_start_delegated", lambda self, task: self._start(task, task.fence))


def claim_successors_ahead_of_ready_tasks(patch: Patcher) -> None:
    """Claim the dependents of a finished task although other tasks have been ready for longer."""

    def all_dependents(machine: StateMachine, task: TaskId, _children: Sequence[NewTask]) -> list[Task]:
        return list(machine.dependents_of(task))

    patch.setattr(attempts, "find_successors", all_dependents)


def unblock_claimed_tasks(patch: Patcher) -> None:
    """Grant a claim for a blocked task without checking that its dependencies have succeeded."""

    def unblock(store: Store, task: Task) -> None:
        store.tasks.touch(task.id)
        task.pending_dependencies = 0
        transitions.unblock(store, task)

    patch.setattr(claims, "notify_early", unblock)


def keep_only_latest_declaration(patch: Patcher) -> None:
    """Discard the declarations of the other live peers when a peer registers a handler."""
    extract = leases._extract_declarations

    def extract_and_forget(store: Store, peer: str, info: PeerDescriptor) -> PeerDescriptor:
        stripped = extract(store, peer, info)
        for name, record in list(store.handlers.records.items()):
            store.handlers.put(HandlerRecord(name, record.declared))
        return stripped

    patch.setattr(leases, "_extract_declarations", extract_and_forget)
