"""Deliberate bugs in delegated claims, in claims for successors and in routing tasks by their arguments."""

from quorate.consensus.execution import delegation
from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.execution.delegation import DelegatedClaims
from quorate.consensus.execution.planner import Planner
from quorate.consensus.fsm import dispatch
from quorate.consensus.fsm.queries.claimable import ClaimableTasks
from quorate.consensus.fsm.records.core import HandlerRecord
from quorate.consensus.fsm.records.resources import PauseRecord
from quorate.consensus.fsm.store.changes import ScopeChanges
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import claims, leases
from quorate.consensus.protocol.commands import PeerDescriptor, WithdrawClaim
from quorate.consensus.raft.core.voters import VoterEligibility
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


def delegate_to_ended_process(patch: Patcher) -> None:
    """Claim a task for the old session of a peer that has restarted."""
    patch.setattr(VoterEligibility, "has_restarted_since", always(False))


def wait_forever_for_confirmation(patch: Patcher) -> None:
    """Keep a delegated claim although its confirmation never arrives."""
    patch.setattr(delegation, "CONFIRM_HEARTBEATS", 1_000_000)


def start_without_free_worker(patch: Patcher) -> None:
    """Start a delegated attempt although the peer has no slot for it."""
    patch.setattr(AttemptManager, "_start_delegated", lambda self, task: self._start(task, task.fence))


def claim_successors_ahead_of_ready_tasks(patch: Patcher) -> None:
    """Claim the dependents of a finished task although other tasks have been ready for longer."""
    patch.setattr(Planner, "has_backlog", always(False))


def claim_ahead_of_tasks_behind_a_quota(patch: Patcher) -> None:
    """Give the quota that an attempt frees to its successor, although other tasks are waiting for it."""
    patch.setattr(ClaimableTasks, "is_awaited", always(False))
    patch.setattr(ClaimableTasks, "is_held_back", always(False))


def overlook_lifted_pauses(patch: Patcher) -> None:
    """Keep counting the tasks of a queue, handler or peer as unable to run after it has been resumed."""
    index_pause = ScopeChanges.note_pause

    def ignore_removal(self: ScopeChanges, pause: PauseRecord, change: int) -> None:
        if change > 0:
            index_pause(self, pause, change)

    patch.setattr(ScopeChanges, "note_pause", ignore_removal)


def keep_only_latest_declaration(patch: Patcher) -> None:
    """Discard the declarations of the other live peers when a peer registers a handler."""
    extract = leases._extract_declarations

    def extract_and_forget(store: Store, peer: str, info: PeerDescriptor) -> PeerDescriptor:
        stripped = extract(store, peer, info)
        for name, record in list(store.handlers.records.items()):
            store.handlers.put(HandlerRecord(name, record.declared))
        return stripped

    patch.setattr(leases, "_extract_declarations", extract_and_forget)
