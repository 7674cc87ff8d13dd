"""Deliberate bugs in locks, client sessions, barriers, votes and counters."""

import msgspec

from quorate.consensus.fsm import idempotency
from quorate.consensus.fsm.coordination import barriers, locks, votes, wait_queues
from quorate.consensus.fsm.records.coordination import (
    BarrierArrival,
    BarrierGeneration,
    LockTicket,
    Primitive,
    PrimitiveKey,
)
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.intake import keepalive
from quorate.consensus.protocol.commands import Applied, Rejection, Release
from quorate.consensus.protocol.commands.coordination import Proclaim
from quorate.consensus.replica.waiters import CoordinationWaiters
from quorate.scheduling.policy.votes import Tally, VoteDecision, VoteRule, decide_vote
from tests.mutation.mutants.scheduler import replace_job
from tests.mutation.patch import Patcher

FENCE_MODULUS = 7


def reuse_lock_fencing_token(patch: Patcher) -> None:
    """Give a lock's new holder the most recently issued fencing token instead of a new one."""
    grant = wait_queues.grant

    def grant_again(store: Store, ticket: LockTicket) -> None:
        store.now.fence = max(0, store.now.fence - 1)
        grant(store, ticket)

    patch.setattr(wait_queues, "grant", grant_again)


def wrap_lock_fencing_tokens(patch: Patcher) -> None:
    """Restart lock fencing tokens at 1 after a few grants."""
    grant = wait_queues.grant

    def grant_low(store: Store, ticket: LockTicket) -> None:
        fence = store.now.fence
        store.now.fence = fence % FENCE_MODULUS
        grant(store, ticket)
        store.now.fence = fence + 1

    patch.setattr(wait_queues, "grant", grant_low)


def release_without_fence_check(patch: Patcher) -> None:
    """Let a delayed release request free a lock that the same owner has since acquired again."""

    def held(store: Store, command: Release | Proclaim) -> LockTicket:
        for number in store.locks.index.holders.get((command.kind, command.namespace, command.name), ()):
            if store.locks.tickets.records[number].party == (command.lease, command.owner):
                return store.locks.tickets.records[number]
        raise Rejection("not_held.lock", kind=command.kind, name=command.name)

    patch.setattr(locks, "_held_ticket", held)


def grant_locks_in_lifo_order(patch: Patcher) -> None:
    """Grant a lock to the newest waiter instead of the oldest."""

    def last_waiter(store: Store, address: PrimitiveKey) -> LockTicket | None:
        waiters, primitive = store.locks.index.waiters.get(address), store.locks.primitives.records.get(address)
        if waiters is None or primitive is None or primitive.delayed_until:
            return None
        ticket = store.locks.tickets.records[waiters[-1][1]]
        return ticket if wait_queues._fits(store, primitive, ticket.share) else None

    patch.setattr(wait_queues, "next_grantable", last_waiter)


def skip_next_waiter_on_release(patch: Patcher) -> None:
    """Do not grant a released lock to the next waiter."""
    close_if_idle = wait_queues.close_if_idle

    def close(store: Store, primitive: Primitive) -> None:
        close_if_idle(store, primitive)
        store.locks.index.grantable.include(primitive.address, False)

    patch.setattr(wait_queues, "close_if_idle", close)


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


def open_barrier_exit_early(patch: Patcher) -> None:
    """Let the first participant leave a double barrier without waiting for the other participants."""
    original = barriers._open_exit

    def mutated(store: Store, entered: BarrierGeneration) -> None:
        original(store, entered)
        store.barriers.generations.records[entered.exit_generation].parties = 1

    patch.setattr(barriers, "_open_exit", mutated)


def close_vote_at_quorum(patch: Patcher) -> None:
    """Close a vote as soon as the quorum has voted, ignoring the remaining voters."""

    def decide(rule: VoteRule, quorum: int, tally: Tally, *, is_over: bool) -> VoteDecision | None:
        return decide_vote(rule, quorum, tally, is_over=is_over or tally.voted >= quorum)

    patch.setattr(votes, "decide_vote", decide)


def pass_ring_token_by_priority(patch: Patcher) -> None:
    """In a token ring, always pass the token to the highest-priority member instead of the next in turn."""
    patch.setattr(wait_queues, "RING", "")


def report_partial_multi_lock_grant(patch: Patcher) -> None:
    """Report a request for several locks as granted when only the first lock has been acquired."""
    original = wait_queues.emit

    def mutated(store: Store, kind: str, ticket: LockTicket, detail: str = "") -> None:
        original(store, kind, msgspec.structs.replace(ticket, remaining=()), detail)

    patch.setattr(wait_queues, "emit", mutated)


def skip_lock_waiter_wakeup(patch: Patcher) -> None:
    """Do not wake a waiter when its lock is granted."""
    patch.setattr(CoordinationWaiters, "on_events", lambda _self, _events: None)


def emit_lock_loss_twice(patch: Patcher) -> None:
    """Emit the event that reports a lost lock twice when the holder's session ends."""
    original = wait_queues.emit

    def mutated(store: Store, kind: str, ticket: LockTicket, detail: str = "") -> None:
        for _ in range(1 + (kind == "lost")):
            original(store, kind, ticket, detail)

    patch.setattr(wait_queues, "emit", mutated)


def use_latest_keepalive_deadline(patch: Patcher) -> None:
    """Time out every keepalive in a batch at the batch's latest deadline, instead of at its own deadline."""
    patch.setattr(keepalive.KeepaliveBatcher, "wake_at", lambda _self: float("inf"))
