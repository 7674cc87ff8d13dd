"""Versions side by side: which feature levels each peer knows, and when the cluster's level rises.

Laws:
- The level rises when every voter is connected and knows the next one: by itself, or when an operator says so. Until
  then any of them may go back to the version before. Whoever does not know it does not come to vote either.
- Whoever does not know the cluster's level is turned away with words that say what to do. If its log raises the level
  under it, it stops applying there: what follows it would take for nonsense.
"""

from typing import Protocol

from msgspec import structs

from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import Outcome, RaiseLevel, Refused
from quorate.consensus.protocol.levels import OLDEST
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft import Raft
from quorate.consensus.replica.proposer import Proposer, Reply
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker

CHECK_INTERVAL_S = 0.1
"""A leader looks so often whether all voters are there; its heartbeats wake it."""
RAISE_TIMEOUT_S = 5.0


class Surroundings(Protocol):
    """What this needs of its peer."""

    ticker: Ticker
    settings: PeerSettings
    machine: StateMachine
    raft: Raft
    proposer: Proposer
    proctor: Proctor


class UpgradeManager:
    def __init__(self, peer: Surroundings) -> None:
        self._peer = peer
        settings = peer.settings
        self.peer_levels: dict[PeerId, tuple[int, int]] = {settings.me: settings.levels}
        """The lowest and highest level that each peer knows, as it said when it connected last."""
        self._newest = settings.levels[1]
        self._raise_at = float("-inf")
        self._seen = OLDEST

    @property
    def supports_cluster_level(self) -> bool:
        """Whether this version knows what the log says from here on."""
        return self._peer.machine.level <= self._newest

    def describe(self) -> str:
        """For whoever reads why this peer is ready or not."""
        settings = self._peer.settings
        return (
            _incompatibility(settings.me, settings.levels, self._peer.machine.level)
            or "knows the cluster's feature level"
        )

    # --- greetings

    def annotate_hello(self, hello: Hello) -> Hello:
        return structs.replace(hello, levels=self._peer.settings.levels, level=self._level())

    def check_hello(self, hello: Hello) -> str | None:
        """Why not to talk to the sender: one of us is too old for the cluster, or too new."""
        if hello.cluster != self._peer.settings.cluster:
            return None  # Raft has better words for a stranger
        level = max(hello.level, self._level())
        settings = self._peer.settings
        why = _incompatibility(hello.peer, hello.levels, level) or _incompatibility(settings.me, settings.levels, level)
        if why is None:
            self.peer_levels[hello.peer] = hello.levels
        return why

    def _level(self) -> int:
        """Of the cluster, as far as known here; 0 before anything was applied."""
        return self._peer.machine.level if self._peer.machine.index else 0

    # --- raising

    def wake_at(self) -> float:
        """Heartbeats wake a leader often enough."""
        return float("inf")

    def step(self, now: float) -> None:
        peer = self._peer
        if peer.machine.level != self._seen:
            self._seen = peer.machine.level
            peer.proctor.resend_descriptor()
        if self._seen >= self._newest:
            if not self.supports_cluster_level:
                peer.raft.stand_down()
            return
        if not peer.settings.auto_raise_level or not peer.raft.leading:
            return
        peer.ticker.request_tick()  # whoever is missing may come at any time
        if now < self._raise_at:
            return
        to = self.highest_common_level()
        self._raise_at = now + CHECK_INTERVAL_S
        if to > peer.machine.level:
            self._raise_at = now + RAISE_TIMEOUT_S
            peer.proposer.propose_reserved(RaiseLevel(to), now + RAISE_TIMEOUT_S, _ignore)

    def highest_common_level(self) -> int:
        """The level that every voter knows, and whoever is about to be one; 0 while a voter is not connected."""
        here = [self.peer_levels[peer][1] if self._is_connected(peer) else 0 for peer in self._relevant_peers()]
        return min(here, default=0)  # whoever belongs to no cluster yet knows of no voters

    def _relevant_peers(self) -> list[PeerId]:
        """The voters, and the learners that are here."""
        raft = self._peer.raft
        learning = [peer for peer, member in raft.config.members.items() if member.role == "learner"]
        return sorted({*raft.voters, *filter(self._is_connected, learning)})

    def is_compatible(self, peer: PeerId) -> bool:
        """Whether it knows the cluster's level, and so can go on following."""
        return peer in self.peer_levels and self.peer_levels[peer][1] >= self._peer.machine.level

    def _is_connected(self, peer: PeerId) -> bool:
        return peer == self._peer.settings.me or (
            peer in self.peer_levels and peer in self._peer.raft.connected_peers()
        )

    def raise_level(self, to: int, deadline: float, reply: Reply) -> None:
        """An operator wants it; 0: as high as can be. `Done.value`: the level that holds then."""
        missing = [voter for voter in sorted(self._peer.raft.voters) if not self._is_connected(voter)]
        if missing:
            detail = f"{', '.join(missing)} cannot be asked what it knows: start it, or remove it from the cluster"
            reply(Refused("voter_missing", detail), 0)
            return
        highest = self.highest_common_level()
        if to > highest:
            older = [peer for peer in self._relevant_peers() if self.peer_levels[peer][1] < to]
            detail = f"{', '.join(older)} knows no more than level {highest}: install the new version there first"
            reply(Refused("voter_too_old", detail, "to"), 0)
            return
        self._peer.proposer.propose(RaiseLevel(to or highest), deadline, reply)


def _incompatibility(peer: PeerId, levels: tuple[int, int], level: int) -> str | None:
    """`level`: of the cluster; 0: not known."""
    oldest, newest = levels
    if newest < level:
        return (
            f"the version of Quorate on {peer} is too old: it knows feature levels up to {newest}, the cluster is at"
            f" {level}; install the version that the other peers have"
        )
    if 0 < level < oldest:
        return (
            f"the version of Quorate on {peer} is too new: it knows feature levels from {oldest} on, the cluster is at"
            f" {level}; install an earlier one, until `quorate level raise` has brought the cluster to {oldest}"
        )
    return None


def _ignore(_outcome: Outcome, _index: int) -> None:
    """It is tried again if it is still needed."""
