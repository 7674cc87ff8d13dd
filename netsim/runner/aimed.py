"""Generate short scenarios without tasks, whose faults are aimed at Raft and lease operations in flight.

A scenario is a series of episodes. Each waits for an operation to reach a failpoint and then applies one or two
disruptions. It often aims a further disruption at a consequence of the first, such as an election or a truncation.

Invariant: every disruption can meet every moment. The tables below describe no particular bug.
"""

from collections.abc import Iterator, Sequence
from typing import TypeVar

from msgspec.structs import replace

from quorate.netsim.runner.profiles import Profile
from quorate.netsim.scenario.scenario import Fault, Operation, Scenario, peer_names
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.faults.registry import FAULT_KINDS

T = TypeVar("T")
Weighted = Sequence[tuple[float, T]]

START_S = 1.0
"""Faults and operations start after this time, at about which the first leader is elected."""
TAIL_S = 0.5
"""Nothing new starts this long before the faults end, so that the last episode can unfold."""
KEEP_PROBABILITY = 0.7
"""Probability that a seed uses a given moment, disruption or operation (swarm testing)."""
DURATIONS_S: Weighted[tuple[float, float]] = ((2, (0.03, 0.8)), (1, (0.8, 2.5)))
"""Short disruptions reorder operations. Long ones also outlast leases and election timeouts."""
SESSIONS = ("s1", "s2")
BURST_REQUESTS = 12.0

MOMENTS: Weighted[str] = (
    (3, "batch.propose"), (2, "wal.append"), (1, "flush.submit"), (1, "flush.done"), (1, "commit.advance"),
    (4, "member.change"), (2, "lease.expire"), (2, "keepalive.accept"), (2, "keepalive.send"), (2, "session.renew"),
    (1, "read.confirm"),
)  # fmt: skip
"""The failpoints at which an episode can begin."""
CONSEQUENCES: Weighted[str] = (
    (3, "lead.begin"), (1, "lead.stamp"), (1, "lead.end"), (1, "vote.grant"), (1, "vote.request"), (2, "wal.truncate"),
    (1, "send.reject"), (1, "member.promote"), (2, "lease.expire"), (1, "session.lost"), (1, "snapshot.rename"),
    (1, "install.rename"), (1, "install.done"),
)  # fmt: skip
"""The failpoints that a cluster tends to reach only after a disruption."""


def draft(do: str, on: str, to: str = "") -> Fault:
    """Return the template of a fault. `one` stands for a random peer and `some` for all peers but one."""
    return Fault(at=0.0, do=do, on=(on,) if on else (), to=(to,) if to else ())


CAMPAIGN = draft("campaign", "all")
DISRUPTIONS: Weighted[tuple[Fault, ...]] = (
    # A new leader replaces the entries that the old one could not replicate.
    (4, (draft("stall", "leader"), CAMPAIGN)),
    (3, (draft("stall", "leader"), draft("disk_hang", "leader"), CAMPAIGN)),
    (2, (draft("stall", "leader", "some"), draft("disk_slow", "one"), CAMPAIGN)),
    # The old leader does not learn that it was replaced.
    (2, (draft("partition", "leader"), CAMPAIGN)),
    (2, (draft("freeze", "leader"), CAMPAIGN)),
    (3, (draft("starve", "leader"), CAMPAIGN)),
    (1, (CAMPAIGN,)),
    (1, (draft("transfer", ""),)),
    # Entries stay uncommitted.
    (3, (draft("disk_hang", "others"),)),
    (2, (draft("stall", "others", "trigger"),)),
    (1, (draft("stall", "trigger"),)),
    (1, (draft("disk_slow", "trigger"),)),
    # A peer falls behind, and may need a snapshot.
    (2, (draft("partition", "one"), draft("drop", "some", "one"))),
    (1, (draft("partition", "trigger"), draft("drop", "others", "trigger"), CAMPAIGN)),
    # The old leader's log grows beyond the snapshot that will replace it.
    (3, (draft("partition", "leader"), draft("drop", "others", "leader"), draft("overload", "leader"), CAMPAIGN)),
    # Connections and peers fail.
    (1, (draft("drop", "trigger"),)),
    (1, (draft("stale_frames", "one"),)),
    (1, (draft("power", "trigger"),)),
    (0.5, (draft("kill", "trigger"),)),
    (0.3, (draft("restart_alone", "trigger"),)),
)
OPERATIONS: Weighted[str] = (
    (3, "open_session"), (3, "open_and_lock"), (4, "keepalive"), (0.3, "close_session"), (3, "reopen_peer_session"),
    (2, "read"),
)  # fmt: skip
CHANGES: Weighted[str] = ((17, "member"), (1.5, "wipe"), (1.5, "revert"))
"""The faults that change the configuration. A seed uses one, because two could destroy a majority of the disks."""
ROLES: Weighted[str] = ((3, "nonvoter"), (1, "voter"), (1, "out"))
TOPOLOGIES: Weighted[tuple[int, int]] = ((18, (3, 0)), (1, (2, 0)), (2, (4, 1)), (1, (4, 0)), (2, (5, 0)))
"""The numbers of peers and spares. Small clusters are preferred because they run faster."""


def add_aimed_episodes(scenario: Scenario, profile: Profile, rng: SeededEntropy) -> Scenario:
    """Complete an empty scenario of a profile with `Conditions.raft_only`."""
    peers, spares = rng.weighted_choice(TOPOLOGIES)
    delay_s = (0.0005, log_uniform(rng, 0.001, 0.05))
    flush_s = (0.001, log_uniform(rng, 0.002, 0.15))
    conditions = replace(scenario.conditions, peers=peers, spares=spares, delay_s=delay_s, flush_s=flush_s)
    ids = peer_names(peers)
    end = profile.seconds - TAIL_S
    mix = choose_subset(rng, OPERATIONS)
    gap_s = 1.0 / rng.between(*profile.rate)
    operations = tuple(_operation(rng, at, rng.weighted_choice(mix), ids) for at in rng.arrivals(START_S, end, gap_s))
    moments = choose_subset(rng, MOMENTS)
    disruptions = choose_subset(rng, DISRUPTIONS)
    change = draft(rng.weighted_choice(CHANGES), "one")
    faults: list[Fault] = []
    for at in rng.arrivals(START_S, end, rng.between(*profile.fault_interval_s)):
        moment = rng.weighted_choice(moments)
        faults += disrupt(rng, at, moment, rng.weighted_choice(disruptions), ids)
        if rng.with_probability(0.3):
            faults += disrupt(rng, at, moment, rng.weighted_choice(disruptions), ids)
        if rng.with_probability(0.5):
            faults += disrupt(rng, at, rng.weighted_choice(CONSEQUENCES), rng.weighted_choice(disruptions), ids)
        if moment == "member.change" or rng.with_probability(0.2):
            when = "" if moment == "member.change" else rng.weighted_choice((*MOMENTS, *CONSEQUENCES))
            faults += disrupt(rng, at, when, (change,), ids)
    return replace(scenario, conditions=conditions, faults=tuple(faults), operations=operations)


def disrupt(
    rng: SeededEntropy, at: float, when: str, templates: Sequence[Fault], ids: tuple[str, ...]
) -> Iterator[Fault]:
    one = rng.choice(ids)
    for_s = log_uniform(rng, *rng.weighted_choice(DURATIONS_S))
    sides: dict[tuple[str, ...], tuple[str, ...]] = {
        ("one",): (one,),
        ("some",): tuple(peer for peer in ids if peer != one),
    }
    for template in templates:
        kind = FAULT_KINDS[template.do]
        size = BURST_REQUESTS if template.do == "overload" else for_s
        yield replace(
            template,
            at=at,
            when=when,
            on=sides.get(template.on, template.on),
            to=sides.get(template.to, template.to),
            for_s=for_s if kind.for_s else None,
            amount=rng.weighted_choice(ROLES) if template.do == "member" else size if kind.amount.bounds else None,
        )


def _operation(rng: SeededEntropy, at: float, do: str, ids: tuple[str, ...]) -> Operation:
    keys = {"read": ("",), "reopen_peer_session": ("", f"v{at}")}.get(do, SESSIONS)
    return Operation(at=at, do=do, via=rng.choice(ids), key=rng.choice(keys))


def log_uniform(rng: SeededEntropy, low: float, high: float) -> float:
    return round(float(low * (high / low) ** rng.random()), 4)


def choose_subset(rng: SeededEntropy, choices: Weighted[T]) -> Weighted[T]:
    return [choice for choice in choices if rng.with_probability(KEEP_PROBABILITY)] or choices
