"""Who should lead: decided by whoever does, and carried out by handing on.

Laws:
- Who leaves hands on at once. Everything else can wait: nobody hands on of his own accord before he has led for
  `rest_s`, so that leadership changes at most once in that time, whatever the reasons do.
- A disk or loop counts as slow when all its figures were bad for some seconds, and hands on only to one with much
  better figures: where everybody is slow, everybody stays where he is.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple, Protocol

from quorate.consensus.draining import is_drained
from quorate.consensus.fitness import Fitness
from quorate.consensus.machine import Machine
from quorate.consensus.ports import PeerId
from quorate.consensus.raft import Raft
from quorate.consensus.settings import PeerSettings

LOOK_S = 1.0
AGAIN_S = 3.0
"""Until one who leaves tries again: while he does nobody can write."""
PATIENCE_S = 4.0
"""So long figures must have been good, or bad, to count."""
SILENT_S = 3.0
"""Figures come every second; what was heard longer ago is forgotten."""
MUCH_FITTER = 4.0
NEAR = 1_000
"""Entries that a successor may lack: while he catches up nobody can write."""


class Heard(NamedTuple):
    burden: float
    """The worse of its two figures, as a share of what counts as slow."""
    since: float
    """Its burden has been on the same side of 1 since then."""
    at: float


class Surroundings(Protocol):
    """What this needs of its peer."""

    settings: PeerSettings
    machine: Machine
    raft: Raft

    @property
    def leaving(self) -> bool: ...


class Succession:
    def __init__(self, peer: Surroundings, keeps_time: Callable[[PeerId], bool]) -> None:
        """`keeps_time`: false of one whose wall clock is off, and who would therefore hand on at once."""
        self._keeps_time = keeps_time
        self._peer = peer
        self._rules = peer.settings.leadership
        self._heard: dict[PeerId, Heard] = {}
        self._leads_since: float | None = None
        self._look_at = float("-inf")
        self._was_leaving = False
        self.handed_on = ""
        """Why leadership was handed on last by this peer, and to whom."""

    def heard(self, peer: PeerId, fitness: Fitness, now: float) -> None:
        """Every second, of each peer and of ourselves."""
        rules, before = self._rules, self._heard.get(peer)
        burden = max(fitness.flush_ms / rules.slow_flush_ms, fitness.late_ms / rules.late_loop_ms)
        goes_on = before is not None and now - before.at < SILENT_S and (before.burden < 1) == (burden < 1)
        self._heard[peer] = Heard(burden, before.since if before is not None and goes_on else now, now)

    def follow(self) -> None:
        """Somebody else leads, or nobody."""
        self._leads_since = None
        self._look_at = float("-inf")

    def step(self, now: float) -> None:
        """While this peer leads."""
        leaving = self._peer.leaving
        if now < self._look_at and leaving == self._was_leaving:
            return
        self._was_leaving = leaving
        if self._leads_since is None:
            self._leads_since = now
        self._look_at = now + LOOK_S
        if leaving:
            self._look_at = now + AGAIN_S
            self.hand_on(now, "it leaves")
        elif now - self._leads_since >= self._rules.rest_s:
            self._hand_to_a_better_one(now)

    def hand_on(self, now: float, why: str) -> bool:
        """To the fittest there is. False: nobody can take over, or a successor is being told already."""
        able = list(filter(self._keeps_time, self.able())) or self.able()
        return self._tell_best([peer for peer in able if not self._is_slow(peer, now)] or able, why)

    def able(self) -> list[PeerId]:
        """Voters that could take over without keeping writes waiting for long."""
        raft, machine = self._peer.raft, self._peer.machine
        connected = [peer for peer in raft.connected_peers() if raft.is_voter(peer) and not is_drained(machine, peer)]
        return [peer for peer in connected if raft.last_index - raft.held_by(peer) <= NEAR]

    def _hand_to_a_better_one(self, now: float) -> None:
        me = self._peer.settings.me
        mine = self._heard.get(me)
        if mine is None:
            return
        if mine.burden >= 1:
            if now - mine.since >= PATIENCE_S:
                most = mine.burden / MUCH_FITTER
                fitter = [peer for peer in self._steady(now, PATIENCE_S) if self._heard[peer].burden <= most]
                self._tell_best(fitter, "its disk or its loop is slow")
            return
        place = self._place(me)
        nearer = [peer for peer in self._steady(now, self._rules.rest_s) if self._place(peer) < place]
        self._tell_best(nearer, "another region is preferred")

    def _steady(self, now: float, for_s: float) -> list[PeerId]:
        """Those that could take over and have been fit for so long."""
        heard = self._heard
        return [
            peer
            for peer in filter(self._keeps_time, self.able())
            if peer in heard and not self._is_slow(peer, now) and now - heard[peer].since >= for_s
        ]

    def _is_slow(self, peer: PeerId, now: float) -> bool:
        """Or silent."""
        heard = self._heard.get(peer)
        return heard is None or heard.burden >= 1 or now - heard.at >= SILENT_S

    def _place(self, peer: PeerId) -> int:
        """Of its region among the preferred ones; less is better."""
        session, regions = self._peer.machine.sessions.get(peer), self._rules.regions
        region = "" if session is None else session.info.region
        return regions.index(region) if region in regions else len(regions)

    def _tell_best(self, peers: Iterable[PeerId], why: str) -> bool:
        """Of the best region the one that lacks least of the log."""
        raft = self._peer.raft
        best = min(peers, key=lambda peer: (self._place(peer), -raft.held_by(peer)), default=None)
        if best is None or not raft.transfer(best):
            return False
        self.handed_on = f"to {best}: {why}"
        return True
