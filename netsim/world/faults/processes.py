"""Faults of processes and of the power they run on. `for_s`: how long they stay down."""

from typing import TYPE_CHECKING

from quorate.consensus.protocol.levels import NEWEST, OLDEST
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.world.failpoints import ALL_FAILPOINTS
from quorate.netsim.world.faults.base import EndFault, FaultKind, nothing_to_undo, resolve_peers

if TYPE_CHECKING:
    from quorate.netsim.world.world import World

MAX_DURATION_S = 3_600.0
MAX_BURST = 10_000.0
"""Submissions."""


class _Outage(FaultKind):
    def inject(self, world: "World") -> EndFault | None:
        peers = self.targets(world)
        for peer in peers:
            world.keep_down(peer)
            self.take_down(world, peer)

        def back() -> None:
            for peer in peers:
                world.allow_restart(peer)

        return back if peers else None

    def take_down(self, world: "World", peer: PeerId) -> None:
        world.kill(peer)


class Kill(_Outage):
    """kill -9."""


class PowerLoss(_Outage):
    """Power fails: what was not flushed is there or not, sector by sector."""

    def take_down(self, world: "World", peer: PeerId) -> None:
        world.lose_power(peer)


class TornWrite(_Outage):
    """Power fails in the middle of the last write."""

    def take_down(self, world: "World", peer: PeerId) -> None:
        world.tear_write(peer)


class KillAll(_Outage):
    """All processes die at once; each comes back when it likes, the last after `for_s` (3)."""

    is_cluster_wide = True

    def inject(self, world: "World") -> EndFault | None:
        for peer in world.ids:
            world.keep_down(peer)
            self.take_down(world, peer)
        last = self.duration_or(3.0)
        back = PendingRestarts(world, list(world.ids))
        for peer in world.ids:
            world.after(self.rng.random() * last, back.restart, peer)
        return back.restart_all


class PowerLossAll(KillAll):
    """The whole site loses power."""

    def take_down(self, world: "World", peer: PeerId) -> None:
        world.lose_power(peer)


class PendingRestarts:
    """Peers that come back one by one, or all of them when it is over; each once."""

    def __init__(self, world: "World", peers: list[PeerId]) -> None:
        self._world = world
        self.down = peers

    def restart(self, peer: PeerId) -> None:
        if peer in self.down:
            self.down.remove(peer)
            self._world.allow_restart(peer)

    def restart_all(self) -> None:
        for peer in list(self.down):
            self.restart(peer)


class RollingKill(FaultKind):
    """One after the other is killed and comes back, each down for `amount` seconds (0.5), within `for_s` (5)."""

    bounds = (0.0, MAX_DURATION_S)

    def inject(self, world: "World") -> EndFault | None:
        peers = self.targets(world)
        every = self.duration_or(5.0) / max(1, len(peers))
        back = PendingRestarts(world, [])
        over: list[bool] = []

        def next_one(peer: PeerId) -> None:
            if not over:
                world.keep_down(peer)
                back.down.append(peer)
                world.kill(peer)

        for place, peer in enumerate(peers):
            world.after(place * every, next_one, peer)
            world.after(place * every + min(every, self.amount_or(0.5)), back.restart, peer)

        def end() -> None:
            over.append(True)
            back.restart_all()

        return end


class KillTwice(FaultKind):
    """Killed, back after `amount` seconds (0.2), and killed again while it comes back."""

    bounds = (0.0, MAX_DURATION_S)

    def inject(self, world: "World") -> EndFault | None:
        peers = self.targets(world)
        back = PendingRestarts(world, list(peers))
        for peer in peers:
            world.keep_down(peer)
            world.kill(peer)
            first = self.rng.random() * self.amount_or(0.2)
            world.after(first, self._restart_briefly, world, peer, back)
        return back.restart_all

    def _restart_briefly(self, world: "World", peer: PeerId, back: PendingRestarts) -> None:
        """Up for a moment, then down until it is over."""
        if peer not in back.down:
            return
        world.allow_restart(peer)
        world.keep_down(peer)
        world.after(self.rng.random() * 0.2, self._kill_again, world, peer, back)

    @staticmethod
    def _kill_again(world: "World", peer: PeerId, back: PendingRestarts) -> None:
        if peer in back.down:
            world.kill(peer)


class KillAt(FaultKind):
    """Dies at the fault point `amount`, if it comes there before this is over or another point takes its place, and is
    back within a second; counted when that happens.
    """

    counted_when_triggered = True
    choices = ALL_FAILPOINTS
    needs_amount = True
    loses_power = False

    def inject(self, world: "World") -> EndFault | None:
        machines = [world.hosts[peer] for peer in self.targets(world)]
        point = self.fault.amount
        assert isinstance(point, str), f"{self.fault.do} needs the name of a fault point, got {point!r}"
        for machine in machines:
            machine.armed, machine.restart_after_s = point, self.rng.random()
            machine.loses_power = self.loses_power

        def disarm() -> None:
            for machine in machines:
                if machine.armed == point:
                    machine.armed = None

        return disarm if machines else None


class PowerLossAt(KillAt):
    """As `kill_at`, and what was not flushed at that moment is there or not."""

    loses_power = True


class Freeze(FaultKind):
    """SIGSTOP; SIGCONT when it is over, unless it was killed meanwhile."""

    def inject(self, world: "World") -> EndFault | None:
        lives = [(peer, world.hosts[peer].boot_id) for peer in self.targets(world) if world.running(peer) is not None]
        for peer, _ in lives:
            world.freeze(peer)

        def thaw() -> None:
            for peer, life in lives:
                if world.hosts[peer].boot_id == life:
                    world.thaw(peer)

        return thaw if lives else None


class CpuStarvation(FaultKind):
    """Something hogs the processor: every turn of the process comes `amount` seconds late (0.25)."""

    bounds = (0.0, MAX_DURATION_S)

    def inject(self, world: "World") -> EndFault | None:
        late_s = self.amount_or(0.25)
        machines = [world.hosts[peer] for peer in self.targets(world)]
        for machine in machines:
            machine.step_delays_s.append(late_s)

        def leave_alone() -> None:
            for machine in machines:
                machine.step_delays_s.remove(late_s)

        return leave_alone if machines else None


class VersionChange(_Outage):
    """Another version of Quorate is installed, which knows feature levels up to `amount` (the newest there is); it is
    killed for that, and back with the other one when this is over.
    """

    bounds = (OLDEST, NEWEST)

    def take_down(self, world: "World", peer: PeerId) -> None:
        world.install(peer, int(self.amount_or(NEWEST)))


class TransferFault(FaultKind):
    """The leader is asked to hand on, to `to` if that is one peer."""

    has_other_side = True
    is_cluster_wide = True
    has_duration = False

    def inject(self, world: "World") -> EndFault | None:
        leader = world.leader()
        to = resolve_peers(world, self.fault.to, []) if len(self.fault.to) == 1 else []
        if leader is None or not leader.raft.transfer(to[0] if to else None):
            return None
        world.wake(leader.id)
        return nothing_to_undo


class Overload(FaultKind):
    """`amount` submissions (200) at once through each of `on`."""

    bounds = (1.0, MAX_BURST)
    has_duration = False

    def inject(self, world: "World") -> EndFault | None:
        peers = [peer for peer in self.targets(world) if world.running(peer) is not None]
        if world.clients is None:
            return None
        for peer in peers:
            world.clients.burst(peer, int(self.amount_or(200.0)))
        return nothing_to_undo if peers else None
