"""Support rolling upgrades by tracking each peer's feature levels and raising the cluster's level.

Invariants:

- The level rises only when every voter is connected and supports it. Until then, any peer can be downgraded. A peer
  that does not support the level is not promoted to voter.
- A peer that does not support the cluster's level is rejected at the handshake. If a peer applies a log entry that
  raises the level beyond what it supports, it applies no further entries.
- Peers that have a minor release between them reject each other, because only adjacent releases are tested together.
- A command that needs a higher level waits if the level is about to rise or is not known yet, as in a new cluster or
  after a restart. Otherwise it is rejected.
"""

from collections.abc import Callable
from functools import partial
from math import inf

from msgspec import structs

from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.fsm.resources.builds import skips_release
from quorate.consensus.protocol.commands import RaiseLevel, Refused
from quorate.consensus.protocol.levels import OLDEST
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.proposer import Reply, ignore
from quorate.consensus.replica.replica import Replica
from quorate.consensus.replica.ticker import Wait, WaitList

CHECK_INTERVAL_S = 0.1
"""The interval at which the leader checks whether the cluster's feature level can be raised."""
RAISE_TIMEOUT_S = 5.0
MAX_WAITING = 256


class UpgradeManager(WaitList):
    """Raises the feature level, and holds the commands that wait for it."""

    def __init__(self, replica: Replica, proctor: Proctor) -> None:
        super().__init__(replica.ticker)
        self._replica = replica
        self._proctor = proctor
        settings = replica.settings
        self.peer_levels: dict[PeerId, tuple[int, int]] = {settings.me: settings.levels}
        """The range of supported feature levels that each peer reported when it last connected."""
        self._newest = settings.levels[1]
        self._raise_at = -inf
        self._seen = OLDEST

    @property
    def supports_cluster_level(self) -> bool:
        """Whether this version of Quorate can apply log entries at the cluster's current feature level."""
        return self._replica.machine.level <= self._newest

    def describe(self) -> str:
        """Return the readiness check message that says whether this peer supports the cluster's feature level."""
        return self._own_incompatibility(self._replica.machine.level) or "supports the cluster's feature level"

    def _own_incompatibility(self, level: int) -> str | None:
        return _incompatibility(self._replica.settings.me, self._replica.settings.levels, level)

    # --- handshake

    def annotate_hello(self, hello: Hello) -> Hello:
        return structs.replace(hello, levels=self._replica.settings.levels, level=self._level())

    def check_hello(self, hello: Hello) -> str | None:
        """Like `find_incompatibility`, but record the feature levels of a compatible peer."""
        reason = self.find_incompatibility(hello)
        if reason is None:
            self.peer_levels[hello.peer] = hello.levels
        return reason

    def find_incompatibility(self, hello: Hello) -> str | None:
        """Return the reason to reject a connection if either side is too old or too new for the cluster."""
        settings = self._replica.settings
        if skips_release(hello.build, settings.build):
            return (
                f"Quorate {hello.build} on {hello.peer} and {settings.build} on {settings.me} are more than one minor "
                "release apart; upgrade one minor release at a time, or stop all peers and upgrade them together"
            )
        level = max(hello.level, self._level())
        return _incompatibility(hello.peer, hello.levels, level) or self._own_incompatibility(level)

    def _level(self) -> int:
        """Return the cluster's feature level, or 0 if no log entry has been applied yet."""
        return self._replica.machine.level if self._replica.machine.index else 0

    # --- commands that need a higher level

    def wait_for_level(self, level: int, deadline: float, retry: Callable[[], None], reply: Reply) -> bool:
        """Call `retry` once the cluster has reached `level`. Return False if that is not expected to happen soon."""

        def is_decided() -> bool:
            return level <= self._replica.machine.level or not self._expects_level(level)

        if not self._expects_level(level):
            return False
        if len(self.waits) >= MAX_WAITING:
            reply(Refused("overloaded", "too many requests are waiting for the cluster to start; retry later"), 0)
        else:
            detail = f"the cluster did not reach feature level {level} before the timeout; retry later"
            self.add(Wait(is_decided, deadline, retry, partial(reply, Refused("no_quorum", detail), 0)))
        return True

    def _expects_level(self, level: int) -> bool:
        replica = self._replica
        if any(self.peer_levels[peer][1] < level for peer in self._relevant_peers() if peer in self.peer_levels):
            return False
        if not self._proctor.had_session:
            return True  # This peer has not caught up with the log yet.
        return replica.settings.auto_raise_level and self.highest_common_level() >= level

    # --- raising the level

    def step(self, now: float) -> None:
        replica = self._replica
        super().step(now)
        if replica.machine.level != self._seen:
            self._seen = replica.machine.level
            self._proctor.resend_descriptor()
        if self._seen >= self._newest:
            if not self.supports_cluster_level:
                replica.raft.stand_down()
            return
        if not replica.settings.auto_raise_level or not replica.raft.leading:
            return
        replica.ticker.request_tick()  # A missing voter can connect at any time.
        if now < self._raise_at:
            return
        to = self.highest_common_level()
        self._raise_at = now + CHECK_INTERVAL_S
        if to > replica.machine.level:
            self._raise_at = now + RAISE_TIMEOUT_S
            replica.propose_reserved(RaiseLevel(to), now + RAISE_TIMEOUT_S, ignore)

    def highest_common_level(self) -> int:
        """Return the highest feature level that all voters and connected learners support.

        Return 0 if a voter is disconnected.
        """
        supported = [self.peer_levels[peer][1] if self._is_connected(peer) else 0 for peer in self._relevant_peers()]
        return min(supported, default=0)  # There are no voters before bootstrap.

    def _relevant_peers(self) -> list[PeerId]:
        """Return the voters and the connected learners."""
        raft = self._replica.raft
        learners = [peer for peer, member in raft.config.members.items() if member.role == "learner"]
        return sorted({*raft.voters, *filter(self._is_connected, learners)})

    def is_compatible(self, peer: PeerId) -> bool:
        """Return whether a peer supports the cluster's feature level."""
        return peer in self.peer_levels and self.peer_levels[peer][1] >= self._replica.machine.level

    def _is_connected(self, peer: PeerId) -> bool:
        return peer in self.peer_levels and self._replica.raft.is_reachable(peer)

    def raise_level(self, to: int, deadline: float, reply: Reply) -> None:
        """Raise the cluster's feature level to `to`, or as far as possible if `to` is 0.

        The result is the new level.
        """
        missing = [voter for voter in sorted(self._replica.raft.voters) if not self._is_connected(voter)]
        if missing:
            detail = f"voters are not connected: {', '.join(missing)}; start them or remove them from the cluster"
            reply(Refused("voter_missing", detail), 0)
            return
        highest = self.highest_common_level()
        if to > highest:
            older = [peer for peer in self._relevant_peers() if self.peer_levels[peer][1] < to]
            detail = f"the highest feature level supported by {', '.join(older)} is {highest}; upgrade them first"
            reply(Refused("voter_too_old", detail, "to"), 0)
            return
        self._replica.propose(RaiseLevel(to or highest), deadline, reply)


def _incompatibility(peer: PeerId, levels: tuple[int, int], level: int) -> str | None:
    """Explain why a peer cannot run at the cluster's feature level, or return None if it can.

    `level` is 0 if the cluster's feature level is not known yet.
    """
    oldest, newest = levels
    if newest < level:
        return (
            f"the version of Quorate on {peer} is too old: it supports feature levels up to {newest}, but "
            f"the cluster is at {level}; install the version that the other peers run"
        )
    if 0 < level < oldest:
        return (
            f"the version of Quorate on {peer} is too new: it requires feature level {oldest}, but the "
            f"cluster is at {level}; install an earlier version and run `quorate cluster level raise` "
            "first"
        )
    return None
