"""Check that peers raise no false safety alarms.

Invariant: unless another checker has found a violation, no peer quarantines itself because its state has diverged or
reports a Raft safety violation (two leaders in one term, or a leader that contradicts a committed entry). No peer
takes a new disk ID unless its disk was reverted.
"""

from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost

SAFETY_COUNTERS = ("two_leaders", "committed_conflicts")
"""The names of the counters in which a peer reports Raft safety violations. They must stay at zero."""


class NoFalseAlarm(Checker):
    name = "no_false_alarm"
    trigger = CheckTrigger.PERIODIC

    def step(self, host: SimHost) -> None:
        peer = host.peer
        assert peer is not None
        if peer.replica.divergence.quarantined:
            raise Violation(
                self.name,
                (
                    f"peer {host.id} has quarantined itself because it believes that its state differs from the "
                    f"other replicas: {peer.replica.divergence.quarantined}"
                ),
            )
        if peer.raft.rollback_witness and not host.was_reverted:
            raise Violation(self.name, f"peer {host.id} wrongly believes that its data directory was reverted")
        counters = peer.raft.counters
        for name in SAFETY_COUNTERS:
            if counters[name]:
                raise Violation(
                    self.name, f"peer {host.id} reports a Raft safety violation: its counter {name} is not zero"
                )
