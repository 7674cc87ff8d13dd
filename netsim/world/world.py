"""The simulated world: a cluster into which faults are injected at a time, at a failpoint or for a `with` block."""

import functools
from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from quorate.consensus.protocol.commands import Claim
from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.proposer import ignore
from quorate.netsim.scenario.scenario import Conditions, Fault, worker_names
from quorate.netsim.scenario.trace import Trace
from quorate.netsim.world.cluster import OPERATOR_POLL_S, SimCluster
from quorate.netsim.world.faults.base import ActiveFault
from quorate.netsim.world.faults.registry import FAULT_KINDS
from quorate.netsim.world.temporary import WorkerService


class World(SimCluster):
    """A simulated cluster and its faults."""

    _injections: Sequence[ActiveFault] = ()
    _fault_count = 0

    def __init__(
        self, seed: int, peers: int = 3, conditions: Conditions | None = None, trace: Trace | None = None
    ) -> None:
        super().__init__(seed, peers, conditions, trace)
        self.workers = {name: WorkerService(self, name) for name in worker_names(self.conditions.workers)}
        """The workers (temporary peers), by name. All are initially stopped."""

    @property
    def active_faults(self) -> list[ActiveFault]:
        return [fault for fault in self._injections if not fault.is_over]

    def inject(self, spec: Fault) -> ActiveFault | None:
        """Inject a fault now, and return a handle that ends it, or None if it found nothing to act on.

        If `spec.for_s` is set, the fault ends automatically after that many seconds.
        """
        self._fault_count += 1
        kind = FAULT_KINDS[spec.do]
        fault = ActiveFault(self, spec, self._fault_count)
        fault.trace("fault")
        if self.trace.keep:  # Reports name the peers that roles such as `leader` stood for.
            other_side = fault.other_side if kind.has_other_side else ()
            self.trace.annotate(on=", ".join(fault.targets), to=", ".join(other_side))
        kind.inject(fault)
        if not fault.took_effect:
            return None
        if not kind.counted_when_triggered:
            self.injected[spec.do] += 1
        self._injections = [*self.active_faults, fault]
        if spec.for_s is not None:
            self.after(spec.for_s, fault.end)
        return fault

    def fault(self, do: str, *on: PeerId, **fields: Any) -> ActiveFault:
        """Inject a fault with the given fields of `Fault`. Raise `ValueError` if it finds nothing to act on."""
        if (fault := self.inject(Fault(at=self.now, do=do, on=on, **fields))) is None:
            raise ValueError(f"cannot inject {do} on {', '.join(on)}; check that the peer is running")
        return fault

    def schedule_fault(self, fault: Fault) -> None:
        """Schedule a fault for injection at `fault.at`, or at the first `fault.when` after that time."""
        self.after(fault.at - self.now, self._aim if fault.when else self.inject, fault)

    def _aim(self, fault: Fault) -> None:
        self.failpoint_watchers.setdefault(fault.when, []).append(functools.partial(self._trigger, fault))

    def _trigger(self, fault: Fault, trigger: PeerId) -> None:
        """Inject a fault that is aimed at a failpoint, once the peer that is passing it has returned."""
        roles = {"trigger": [trigger], "others": [peer for peer in self.ids if peer != trigger]}
        on = tuple(peer for name in fault.on for peer in roles.get(name, [name]))
        to = tuple(trigger if name == "trigger" else name for name in fault.to)
        self.after(0.0, self.inject, replace(fault, on=on, to=to))

    def heal_everything(self) -> None:
        """End all faults and start all peers. Corrupted disks are replaced once the other peers are running."""
        self.record("heal")
        self.healed_at = self.now
        self.failpoint_watchers.clear()
        for fault in self.active_faults:
            fault.end()
        for peer_id, host in self.hosts.items():
            host.armed = None
            host.kept_down = 0
            host.disk.fail_next = None
            host.freezes = min(host.freezes, 1)
            self.thaw(peer_id)
            host.clock.wall_offset_ms = 0
        for (source, target), link in self.network.links.items():
            link.blocked = min(link.blocked, 1)
            self.network.unblock(source, target)
        for peer_id, host in self.hosts.items():
            if host.peer is None and host.startup_error is None:
                self.try_start(peer_id)
        if self.conditions.only_workers_run_tasks:
            next(iter(self.workers.values())).start()
        if self.conditions.spares or self.conditions.raft_only:
            self._add_missing_members()

    def append_empty_entry(self, timeout_s: float) -> bool:
        """Propose a command without an effect, because an idle cluster keeps expired records until its next entry.

        Returns False if there is no leader.
        """
        if leader := self.leader():
            claim = Claim(leader.id, leader.replica.proposer.incarnation, ())
            leader.replica.propose(claim, leader.now() + timeout_s, ignore)
            self.wake(leader.id)
        return leader is not None

    def _add_missing_members(self) -> None:
        """Add each host that is not yet a cluster member to the cluster as a voter, one host at a time."""
        leader = self.leader()
        outside = [peer for peer in self.ids if leader is None or peer not in leader.raft.config.members]
        if leader is not None and outside:
            leader.raft.change(ConfChange(outside[0], "voter"))
            self.wake(leader.id)
        # Aimed faults often leave a removal in flight, of which this leader may not know.
        if outside or self.conditions.raft_only:
            self.after(OPERATOR_POLL_S, self._add_missing_members)
