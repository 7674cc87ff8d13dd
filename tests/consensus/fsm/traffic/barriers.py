"""Random parties at barriers and latches, right and wrong ones, for `traffic.py`."""

from random import Random

from quorate.consensus.protocol.commands import (
    Arrive,
    CastVote,
    CloseVote,
    Command,
    CreateLatch,
    Depart,
    OpenVote,
    ResolveBarrier,
)
from quorate.consensus.protocol.commands.votes import Voter
from quorate.scheduling.policy.votes import VoteRule

BARRIERS = ("gate", "hall", "dock")
PARTIES = ("p1", "p2", "p3")
STYLES = {"gate": "again", "hall": "double", "dock": "once"}


def barrier_command(chance: Random, life: str) -> Command:
    name, party, key = chance.choice(BARRIERS), chance.choice(PARTIES), chance.choice("klm")
    patience_ms, kept_ms = chance.choice((50, 500, 60_000)), chance.choice((0, 100, 10_000))
    kind = chance.choice("aaaaaaaaddddccespvvvvx")
    if kind in "pvx":
        return _vote_command(chance, kind, party, patience_ms, kept_ms)
    if kind == "a":
        on_death = chance.choice(("break", "shrink"))
        style, who = STYLES[name], chance.choice((life, life, ""))
        return Arrive("barrier", "default", name, party, key, who, 2, patience_ms, on_death, style, kept_ms)  # type: ignore[arg-type]  # drawn from the literals
    if kind == "d":
        return Depart("default", "hall", party, key, patience_ms)
    if kind == "c":
        return Arrive("latch", "default", name, party, key, "", 3, patience_ms, "shrink", "once", kept_ms)
    if kind == "e":
        return CreateLatch("default", name, 3, patience_ms, kept_ms)
    return ResolveBarrier(
        chance.choice(("barrier", "latch")), "default", name, chance.choice(("passed", "broken")), "", "ann"
    )


def _vote_command(chance: Random, kind: str, party: str, patience_ms: int, kept_ms: int) -> Command:
    name = chance.choice(("plan", "name"))
    if kind == "p":
        voters = tuple([Voter(one, chance.choice((1, 2)), chance.random() < 0.2) for one in PARTIES])
        rule: VoteRule = chance.choice(("majority", "weighted", "unanimous"))
        return OpenVote("default", name, b"1", voters, rule, chance.choice((0, 0, 1, 9)), patience_ms, kept_ms)
    if kind == "v":
        return CastVote("default", name, party, chance.choice(("yes", "no", "abstain")))
    return CloseVote("default", name, "ann")
