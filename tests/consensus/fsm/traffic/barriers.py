"""Generates random valid and invalid commands for barriers and votes."""

from random import Random

from quorate.consensus.protocol.commands import (
    Arrive,
    CastVote,
    CloseVote,
    Command,
    Depart,
    OpenVote,
    ResolveBarrier,
)
from quorate.consensus.protocol.commands.coordination import Voter
from quorate.scheduling.policy.votes import VoteRule

BARRIERS = ("gate", "hall", "dock")
PARTIES = ("p1", "p2", "p3")
STYLES = {"gate": "cyclic", "hall": "double", "dock": "once"}


def barrier_command(rng: Random, lease: str) -> Command:
    name, party, key = rng.choice(BARRIERS), rng.choice(PARTIES), rng.choice("klm")
    timeout_ms, retention_ms = rng.choice((50, 500, 60_000)), rng.choice((0, 100, 10_000))
    kind = rng.choice("aaaaaaaaddddspvvvvx")
    if kind in "pvx":
        return _vote_command(rng, kind, party, timeout_ms, retention_ms)
    if kind == "a":
        on_death = rng.choice(("break", "shrink"))
        style, owner = STYLES[name], rng.choice((lease, lease, ""))
        return Arrive("default", name, party, key, owner, 2, timeout_ms, on_death, style, retention_ms)  # type: ignore[arg-type]
    if kind == "d":
        return Depart("default", "hall", party, key, timeout_ms)
    return ResolveBarrier("default", name, rng.choice(("passed", "broken")), "", "ann")


def _vote_command(rng: Random, kind: str, party: str, timeout_ms: int, retention_ms: int) -> Command:
    name = rng.choice(("plan", "name"))
    if kind == "p":
        voters = tuple([Voter(voter, rng.choice((1, 2)), rng.random() < 0.2) for voter in PARTIES])
        rule: VoteRule = rng.choice(("majority", "weighted", "unanimous"))
        return OpenVote("default", name, b"1", voters, rule, rng.choice((0, 0, 1, 9)), timeout_ms, retention_ms)
    if kind == "v":
        return CastVote("default", name, party, rng.choice(("yes", "no", "abstain")))
    return CloseVote("default", name, "ann")
