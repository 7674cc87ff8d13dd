"""Deliberate bugs in delegated claims and in routing tasks by their arguments."""

from quorate.consensus.execution.delegation import DelegatedClaims
from quorate.consensus.fsm import dispatch
from quorate.consensus.fsm.records.core import HandlerRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import claims, releases
from quorate.consensus.protocol.commands import WithdrawClaim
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


def keep_only_latest_declaration(patch: Patcher) -> None:
    """Discard the declarations of the other live peers when a peer registers a handler."""
    settle = releases.settle

    def settle_and_forget(store: Store) -> None:
        settle(store)
        for name, record in list(store.handlers.records.items()):
            store.handlers.put(HandlerRecord(name, record.declared))

    patch.setattr(releases, "settle", settle_and_forget)
