"""Deliberate bugs in delegated claims and in routing tasks by their arguments."""

from quorate.consensus.execution import delegation
from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.execution.delegation import DelegatedClaims
from quorate.consensus.fsm.records.core import HandlerRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import leases
from quorate.consensus.protocol.commands import PeerDescriptor
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def start_without_confirmation(patch: Patcher) -> None:
    """Start an attempt that another peer claimed for this one without waiting for the leader's confirmation."""
    patch.setattr(DelegatedClaims, "await_confirmation", DelegatedClaims._start_if_current)


def confirm_unacknowledged_claims(patch: Patcher) -> None:
    """Confirm a delegated claim although the chosen peer has not acknowledged its log entry."""
    patch.setattr(DelegatedClaims, "_is_acknowledged", always(True))


def wait_forever_for_confirmation(patch: Patcher) -> None:
    """Keep a delegated claim although its confirmation never arrives."""
    patch.setattr(delegation, "CONFIRM_HEARTBEATS", 1_000_000)


def start_without_free_worker(patch: Patcher) -> None:
    """Start a delegated attempt although the peer has no slot for it."""
    patch.setattr(AttemptManager, "_start_delegated", lambda self, task: self._start(task, task.fence))


def keep_only_latest_declaration(patch: Patcher) -> None:
    """Discard the declarations of the other live peers when a peer registers a handler."""
    extract = leases._extract_declarations

    def extract_and_forget(store: Store, peer: str, info: PeerDescriptor) -> PeerDescriptor:
        stripped = extract(store, peer, info)
        for name, record in list(store.handlers.records.items()):
            store.handlers.put(name, HandlerRecord(name, record.declared))
        return stripped

    patch.setattr(leases, "_extract_declarations", extract_and_forget)
