"""Mistakes about locks and their like, the sessions they hang on, barriers, votes, rates and counters."""

from collections.abc import Callable

import msgspec

from quorate.consensus import renewals
from quorate.consensus.commands import Applied, Refused, Release
from quorate.consensus.commands.coordination import Proclaim
from quorate.consensus.machine import derived, once, restore, sessions
from quorate.consensus.machine.coordination import barriers, limiters, locks, places, votes
from quorate.consensus.machine.coordination import sessions as lives
from quorate.consensus.machine.coordination.records import Address, ClientSession, Place, Primitive
from quorate.consensus.machine.coordination.rounds import Arrival, Round
from quorate.consensus.machine.store import Store
from quorate.consensus.turns import Turns
from quorate.netsim.patch import Patching
from quorate.scheduling.voting import Decision, Rule, Tally, decided

FEW = 7


def _instead(patch: Patching, step: Callable[[Store], bool], other: Callable[[Store], bool]) -> None:
    """Of derived work."""
    parts = tuple([part._replace(step=other) if part.step is step else part for part in derived.PARTS])
    assert parts != derived.PARTS, "there is no such step"
    patch.setattr(derived, "PARTS", parts)


def grant_without_a_new_fence(patch: Patching) -> None:
    """Who is given a lock gets the fence that was given out last."""
    grant = places.grant

    def grant_again(store: Store, place: Place) -> None:
        store.now.fence = max(0, store.now.fence - 1)
        grant(store, place)

    patch.setattr(places, "grant", grant_again)


def begin_fences_anew(patch: Patching) -> None:
    """After a few grants of locks their fences begin with 1 again."""
    grant = places.grant

    def grant_low(store: Store, place: Place) -> None:
        fence = store.now.fence
        store.now.fence = fence % FEW
        grant(store, place)
        store.now.fence = fence + 1

    patch.setattr(places, "grant", grant_low)


def expire_programs_by_the_wall_clock(patch: Patching) -> None:
    """The sessions of programs last until a time of day."""
    expire_one = lives.expire_one

    def renew(store: Store, session: ClientSession, ttl_ms: int) -> None:
        store.client_sessions.touch(session.id)
        store.lines.leave_session(session)
        session.ttl_ms, session.expires_elapsed = ttl_ms, store.wall_ms + ttl_ms
        store.lines.enter_session(session)

    def expire(store: Store) -> bool:
        expiring = store.lines.expiring
        if not expiring or expiring[0][0] > store.wall_ms:
            return False
        lives._end(store, store.client_sessions.records[expiring[0][1]], "expired")
        return True

    patch.setattr(lives, "_renew", renew)
    _instead(patch, expire_one, expire)


def renew_no_program_after_an_outage(patch: Patching) -> None:
    """A new leader's first entry renews the sessions of peers only."""
    patch.setattr(sessions, "renew_clients", lambda _store: None)


def release_under_any_fence(patch: Patching) -> None:
    """A release that comes late lets go of what its owner was given since."""

    def held(store: Store, command: Release | Proclaim) -> Place | Refused:
        line = store.lines.of.get((command.kind, command.namespace, command.name))
        for number in () if line is None else line.held:
            if store.places.records[number].party == (command.life, command.owner):
                return store.places.records[number]
        return Refused("not_held", "it is not held by you")

    patch.setattr(locks, "_held", held)


def serve_who_came_last(patch: Patching) -> None:
    """The line is served from its end."""

    def last_in_line(store: Store, address: Address) -> Place | None:
        line, primitive = store.lines.of.get(address), store.primitives.records.get(address)
        if line is None or primitive is None or line.waiting is None or primitive.rests_until:
            return None
        place = store.places.records[line.waiting[-1][1]]
        return place if places._fits(primitive, line, place.share) else None

    patch.setattr(places, "next_in_line", last_in_line)


def forget_to_serve_the_next(patch: Patching) -> None:
    """Somebody lets go, and nobody looks who waits."""
    close_if_idle = places.close_if_idle

    def close(store: Store, primitive: Primitive) -> None:
        close_if_idle(store, primitive)
        store.lines.ripe.discard(primitive.address)

    patch.setattr(places, "close_if_idle", close)


def keep_the_places_of_the_dead(patch: Patching) -> None:
    """A session ends, and what hung on it stays."""

    def keep(store: Store) -> bool:
        if store.lines.orphans:
            store.lines.orphans.discard(store.lines.orphans[0])
        return bool(store.lines.orphans)

    _instead(patch, lives.vacate_one, keep)


def give_everybody_room(patch: Patching) -> None:
    """However much is taken, the next one fits."""
    patch.setattr(places, "_fits", lambda _primitive, _line, _share: True)


def lose_the_timers_of_a_snapshot(patch: Patching) -> None:
    """A peer that starts from a snapshot does not know when sessions end."""
    patch.setitem(restore._TAKEN_UP, ClientSession, lambda _store, _session: None)


def forget_what_was_done_once(patch: Patching) -> None:
    """A wish that is repeated under its key is carried out again."""
    patch.setattr(once, "_remember", lambda _store, _key, _digest, _told: None)


def count_an_arrival_as_often_as_it_comes(patch: Patching) -> None:
    """A party that says again that it is there counts for another one."""
    told_again = barriers._told_again

    def count_again(store: Store, known: Arrival, key: str) -> Applied:
        round_ = store.rounds.records[known.round]
        if round_.state == "open":
            store.rounds.touch(round_.number)
            barriers._count(store, round_)
        return told_again(store, known, key)

    patch.setattr(barriers, "_told_again", count_again)


def let_whoever_is_ready_leave(patch: Patching) -> None:
    """The second door of a barrier opens for the first who wants to go."""
    open_way_out = barriers._open_way_out

    def open_wide(store: Store, entered: Round) -> None:
        open_way_out(store, entered)
        store.rounds.records[entered.left_by].parties = 1

    patch.setattr(barriers, "_open_way_out", open_wide)


def decide_by_the_first_votes(patch: Patching) -> None:
    """Who votes when enough have voted is too late."""

    def decide(rule: Rule, quorum: int, tally: Tally, *, is_over: bool) -> Decision | None:
        return decided(rule, quorum, tally, is_over=is_over or tally.voted >= quorum)

    patch.setattr(votes, "decided", decide)


def forget_what_was_let_through(patch: Patching) -> None:
    """A rate limiter is forgotten in the entry in which it was used."""

    def forget(store: Store) -> bool:
        if not store.limiting:
            return False
        due = store.limiting[0]
        store.limiting.discard(due)
        store.limiters.drop(due[1])
        return True

    _instead(patch, limiters.forget_one, forget)


def serve_a_ring_like_a_line(patch: Patching) -> None:
    """The token always goes to the highest priority."""
    patch.setattr(places, "RING", "")


def take_a_part_for_the_whole(patch: Patching) -> None:
    """Whoever asks for several things is told that it has them when it has the first."""
    tell = places.tell

    def tell_early(store: Store, kind: str, place: Place, detail: str = "") -> None:
        tell(store, kind, msgspec.structs.replace(place, rest=()), detail)

    patch.setattr(places, "tell", tell_early)


def wake_nobody_whose_turn_has_come(patch: Patching) -> None:
    """Who waits at a peer hears nothing of it."""
    patch.setattr(Turns, "follow", lambda _self, _events: None)


def tell_a_loss_twice(patch: Patching) -> None:
    """What is gone with its session is told to be gone, and again."""
    tell = places.tell

    def tell_more(store: Store, kind: str, place: Place, detail: str = "") -> None:
        for _ in range(1 + (kind == "lost")):
            tell(store, kind, place, detail)

    patch.setattr(places, "tell", tell_more)


def wait_for_the_most_patient(patch: Patching) -> None:
    """Life signs that share an operation are all answered when the last of their deadlines has passed."""
    patch.setattr(renewals.Renewals, "wake_at", lambda _self: float("inf"))
