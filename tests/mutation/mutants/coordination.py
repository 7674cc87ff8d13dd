"""Deliberate bugs in locks, client sessions, barriers, votes and counters."""

import msgspec

from quorate.consensus.fsm import idempotency
from quorate.consensus.fsm.coordination import barriers, wait_queues
from quorate.consensus.fsm.records.coordination import (
    BarrierArrival,
    LockTicket,
)
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied
from quorate.consensus.replica.waiters import CoordinationWaiters
from tests.mutation.mutants.scheduler import replace_job
from tests.mutation.patch import Patcher


def reuse_lock_fencing_token(patch: Patcher) -> None:
    """Give a lock's new holder the most recently issued fencing token instead of a new one."""
    grant = wait_queues.grant

    def grant_again(store: Store, ticket: LockTicket) -> None:
        store.now.fence = max(0, store.now.fence - 1)
        grant(store, ticket)

    patch.setattr(wait_queues, "grant", grant_again)


def keep_locks_of_expired_sessions(patch: Patcher) -> None:
    """Keep the locks of a session after it ends."""

    def keep(store: Store, number: int) -> None:
        store.leases.orphaned_requests.remove(number)

    replace_job(patch, "leases.orphaned_requests.head", step=keep)


def ignore_lock_capacity(patch: Patcher) -> None:
    """Grant a lock or semaphore however many holders it has."""
    patch.setattr(wait_queues, "_fits", lambda _store, _primitive, _share: True)


def skip_idempotency_record(patch: Patcher) -> None:
    """Apply a command again when it is repeated with the same idempotency key."""
    patch.setattr(idempotency, "_put_key", lambda _store, _name, _namespace, _record: None)


def count_duplicate_barrier_arrivals(patch: Patcher) -> None:
    """Count a repeated barrier arrival as another party."""
    original = barriers._replay_result

    def count_again(store: Store, known: BarrierArrival, key: str) -> Applied:
        generation = store.barriers.generations.records[known.generation]
        if generation.state == "open":
            barriers._adjust_parties(store, generation, 1)
        return original(store, known, key)

    patch.setattr(barriers, "_replay_result", count_again)


def report_partial_multi_lock_grant(patch: Patcher) -> None:
    """Report a request for several locks as granted when only the first lock has been acquired."""
    original = wait_queues.emit

    def mutated(store: Store, kind: str, ticket: LockTicket, detail: str = "") -> None:
        original(store, kind, msgspec.structs.replace(ticket, remaining=()), detail)

    patch.setattr(wait_queues, "emit", mutated)


def skip_lock_waiter_wakeup(patch: Patcher) -> None:
    """Do not wake a waiter when its lock is granted."""
    patch.setattr(CoordinationWaiters, "on_events", lambda _self, _events: None)
