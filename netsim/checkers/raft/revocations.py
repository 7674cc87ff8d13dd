"""Check that revocations and removals are permanent, and that impostors achieve nothing.

Invariants:

- A committed configuration contains every earlier revocation, and revokes every peer that is no longer a member.
  Only a tombstone that is at least as recent as a revocation can replace it.
- An entry is never replaced by an older one, so a delayed entry from another shard undoes nothing.
- No peer accepts a handshake or a frame that the `impostor` fault forged.
"""

from collections import defaultdict

from quorate.consensus.protocol.members import RaftConfig
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World


class RevocationsHold(Checker):
    name = "revocations_hold"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self, world: World) -> None:
        self._world = world
        self._committed: defaultdict[str, dict[int, RaftConfig]] = defaultdict(dict)
        """The committed configurations by bootstrap ID and log index. A restored cluster may lack later ones."""

    def step(self, host: SimHost) -> None:
        assert host.peer is not None
        self._check_intrusions()
        raft = host.peer.raft
        config, known = raft.config, self._committed[raft.bootstrap_id]
        if config.index > raft.commit_index or config.index in known:
            return
        for other in known.values():
            self._compare(*((other, config) if other.index < config.index else (config, other)))
        known[config.index] = config

    def _compare(self, earlier: RaftConfig, later: RaftConfig) -> None:
        removed = {f"peer:{peer}" for peer in earlier.members.keys() - later.members.keys()}
        before, after = _versions(earlier), _versions(later)
        if missing := (before.keys() | removed) - after.keys():
            raise Violation(self.name, f"the configuration at log index {later.index} does not revoke {min(missing)}")
        if older := [key for key, version in before.items() if after[key] < version]:
            raise Violation(self.name, f"the configuration at log index {later.index} has an outdated {min(older)}")

    def _check_intrusions(self) -> None:
        if self._world.intrusions:
            raise Violation(self.name, self._world.intrusions[0])

    def end(self) -> None:
        self._check_intrusions()
        for bootstrap_id, index, revocation in self._world.acknowledged_revocations:
            for config in self._committed[bootstrap_id].values():
                if config.index >= index and revocation not in config.revocations:
                    raise Violation(
                        self.name, f"{revocation} was acknowledged, but is missing at log index {config.index}"
                    )


def _versions(config: RaftConfig) -> dict[str, tuple[int, int]]:
    """Return the times of each credential's revocation and deletion. The second is 0 while it is revoked."""
    return {f"{entry.kind}:{entry.subject}": (entry.at_ms, entry.deleted_ms) for entry in config.revocations.values()}
