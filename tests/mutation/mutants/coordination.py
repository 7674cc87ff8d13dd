"""Mistakes about locks and their like, the sessions they hang on, barriers, votes, rates and counters."""

from collections.abc import Callable

import msgspec

from quorate.consensus.fsm import housekeeping, idempotency, snapshot
from quorate.consensus.fsm.coordination import barriers, limiters, locks, sessions, votes, wait_queues
from quorate.consensus.fsm.records.barriers import BarrierArrival, BarrierGeneration
from quorate.consensus.fsm.records.locks import Address, ClientSession, LockTicket, Primitive
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import leases
from quorate.consensus.intake import keepalive
from quorate.consensus.protocol.commands import Applied, Refused, Release
from quorate.consensus.protocol.commands.coordination import Proclaim
from quorate.consensus.replica.waiters import CoordinationWaiters
from quorate.scheduling.policy.votes import Tally, VoteDecision, VoteRule, decide_vote
from tests.mutation.patch import Patcher

FENCE_MODULUS = 7


def _replace_housekeeping_step(patch: Patcher, step: Callable[[Store], bool], other: Callable[[Store], bool]) -> None:
    """Of derived work."""
    parts = tuple([part._replace(step=other) if part.step is step else part for part in housekeeping.JOBS])
    assert parts != housekeeping.JOBS, "there is no such step"
    patch.setattr(housekeeping, "JOBS", parts)


def grant_without_a_new_fence(patch: Patcher) -> None:
    """Who is given a lock gets the fence that was given out last."""
    grant = wait_queues.grant

    def grant_again(store: Store, place: LockTicket) -> None:
        store.now.fence = max(0, store.now.fence - 1)
        grant(store, place)

    patch.setattr(wait_queues, "grant", grant_again)


def begin_fences_anew(patch: Patcher) -> None:
    """After a few grants of locks their fences begin with 1 again."""
    grant = wait_queues.grant

    def grant_low(store: Store, place: LockTicket) -> None:
        fence = store.now.fence
        store.now.fence = fence % FENCE_MODULUS
        grant(store, place)
        store.now.fence = fence + 1

    patch.setattr(wait_queues, "grant", grant_low)


def expire_programs_by_the_wall_clock(patch: Patcher) -> None:
    """The sessions of programs last until a time of day."""
    expire_one = sessions.expire_one

    def renew(store: Store, session: ClientSession, ttl_ms: int) -> None:
        store.client_sessions.touch(session.id)
        store.lock_index.remove_session(session)
        session.ttl_ms, session.expires_elapsed = ttl_ms, store.wall_ms + ttl_ms
        store.lock_index.add_session(session)

    def expire(store: Store) -> bool:
        expiring = store.lock_index.expiring
        if not expiring or expiring[0][0] > store.wall_ms:
            return False
        sessions._end(store, store.client_sessions.records[expiring[0][1]], "expired")
        return True

    patch.setattr(sessions, "_renew", renew)
    _replace_housekeeping_step(patch, expire_one, expire)


def renew_no_program_after_an_outage(patch: Patcher) -> None:
    """A new leader's first entry renews the sessions of peers only."""
    patch.setattr(leases, "renew_clients", lambda _store: None)


def release_under_any_fence(patch: Patcher) -> None:
    """A release that comes late lets go of what its owner was given since."""

    def held(store: Store, command: Release | Proclaim) -> LockTicket | Refused:
        line = store.lock_index.queues.get((command.kind, command.namespace, command.name))
        for number in () if line is None else line.held:
            if store.tickets.records[number].party == (command.lease, command.owner):
                return store.tickets.records[number]
        return Refused("not_held", "it is not held by you")

    patch.setattr(locks, "_held_ticket", held)


def serve_who_came_last(patch: Patcher) -> None:
    """The line is served from its end."""

    def last_in_line(store: Store, address: Address) -> LockTicket | None:
        line, primitive = store.lock_index.queues.get(address), store.primitives.records.get(address)
        if line is None or primitive is None or line.waiting is None or primitive.delayed_until:
            return None
        place = store.tickets.records[line.waiting[-1][1]]
        return place if wait_queues._fits(primitive, line, place.share) else None

    patch.setattr(wait_queues, "next_grantable", last_in_line)


def forget_to_serve_the_next(patch: Patcher) -> None:
    """Somebody lets go, and nobody looks who waits."""
    close_if_idle = wait_queues.close_if_idle

    def close(store: Store, primitive: Primitive) -> None:
        close_if_idle(store, primitive)
        store.lock_index.grantable.discard(primitive.address)

    patch.setattr(wait_queues, "close_if_idle", close)


def keep_the_places_of_the_dead(patch: Patcher) -> None:
    """A session ends, and what hung on it stays."""

    def keep(store: Store) -> bool:
        if store.lock_index.orphans:
            store.lock_index.orphans.discard(store.lock_index.orphans[0])
        return bool(store.lock_index.orphans)

    _replace_housekeeping_step(patch, sessions.remove_one_orphan, keep)


def give_everybody_room(patch: Patcher) -> None:
    """However much is taken, the next one fits."""
    patch.setattr(wait_queues, "_fits", lambda _primitive, _line, _share: True)


def lose_the_timers_of_a_snapshot(patch: Patcher) -> None:
    """A peer that starts from a snapshot does not know when sessions end."""
    patch.setitem(snapshot._INDEXERS, ClientSession, lambda _store, _session: None)


def forget_what_was_done_once(patch: Patcher) -> None:
    """A wish that is repeated under its key is carried out again."""
    patch.setattr(idempotency, "_store_result", lambda _store, _key, _digest, _told: None)


def count_an_arrival_as_often_as_it_comes(patch: Patcher) -> None:
    """A party that says again that it is there counts for another one."""
    told_again = barriers._replay_result

    def count_again(store: Store, known: BarrierArrival, key: str) -> Applied:
        round_ = store.generations.records[known.generation]
        if round_.state == "open":
            store.generations.touch(round_.number)
            barriers._count(store, round_)
        return told_again(store, known, key)

    patch.setattr(barriers, "_replay_result", count_again)


def let_whoever_is_ready_leave(patch: Patcher) -> None:
    """The second door of a barrier opens for the first who wants to go."""
    open_way_out = barriers._open_exit

    def open_wide(store: Store, entered: BarrierGeneration) -> None:
        open_way_out(store, entered)
        store.generations.records[entered.exit_generation].parties = 1

    patch.setattr(barriers, "_open_exit", open_wide)


def decide_by_the_first_votes(patch: Patcher) -> None:
    """Who votes when enough have voted is too late."""

    def decide(rule: VoteRule, quorum: int, tally: Tally, *, is_over: bool) -> VoteDecision | None:
        return decide_vote(rule, quorum, tally, is_over=is_over or tally.voted >= quorum)

    patch.setattr(votes, "decide_vote", decide)


def forget_what_was_let_through(patch: Patcher) -> None:
    """A rate limiter is forgotten in the entry in which it was used."""

    def forget(store: Store) -> bool:
        if not store.limiter_expiry:
            return False
        due = store.limiter_expiry[0]
        store.limiter_expiry.discard(due)
        store.limiters.drop(due[1])
        return True

    _replace_housekeeping_step(patch, limiters.expire_one, forget)


def serve_a_ring_like_a_line(patch: Patcher) -> None:
    """The token always goes to the highest priority."""
    patch.setattr(wait_queues, "RING", "")


def take_a_part_for_the_whole(patch: Patcher) -> None:
    """Whoever asks for several things is told that it has them when it has the first."""
    tell = wait_queues.emit

    def tell_early(store: Store, kind: str, place: LockTicket, detail: str = "") -> None:
        tell(store, kind, msgspec.structs.replace(place, remaining=()), detail)

    patch.setattr(wait_queues, "emit", tell_early)


def wake_nobody_whose_turn_has_come(patch: Patcher) -> None:
    """Who waits at a peer hears nothing of it."""
    patch.setattr(CoordinationWaiters, "on_events", lambda _self, _events: None)


def tell_a_loss_twice(patch: Patcher) -> None:
    """What is gone with its session is told to be gone, and again."""
    tell = wait_queues.emit

    def tell_more(store: Store, kind: str, place: LockTicket, detail: str = "") -> None:
        for _ in range(1 + (kind == "lost")):
            tell(store, kind, place, detail)

    patch.setattr(wait_queues, "emit", tell_more)


def wait_for_the_most_patient(patch: Patcher) -> None:
    """Life signs that share an operation are all answered when the last of their deadlines has passed."""
    patch.setattr(keepalive.KeepaliveBatcher, "wake_at", lambda _self: float("inf"))
