"""Faults that stop, suspend, slow down or overload peers, transfer their leadership or disturb their clocks."""

from quorate.consensus.protocol.levels import NEWEST, OLDEST
from quorate.consensus.protocol.messages import TimeoutNow
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.scenario.operations import RATE_BOUND
from quorate.netsim.world.cluster import SimCluster
from quorate.netsim.world.failpoints import ALL_FAILPOINTS
from quorate.netsim.world.faults.base import EndFault, FaultKind, nothing_to_undo, resolve_peers

MAX_DURATION_S = 3_600.0
MAX_BURST = 10_000.0
"""Maximum number of submissions in one burst."""


class _Outage(FaultKind):
    """Keeps the affected peers down for `for_s` seconds."""

    def inject(self, world: SimCluster) -> EndFault | None:
        peers = self.targets(world)
        for peer in peers:
            world.keep_down(peer)
            self.take_down(world, peer)

        def restart() -> None:
            for peer in peers:
                world.allow_restart(peer)

        return restart if peers else None

    def take_down(self, world: SimCluster, peer: PeerId) -> None:
        world.kill(peer)


class Kill(_Outage):
    """Kills the process, like `kill -9`."""


class PowerLoss(_Outage):
    """Cuts the power. Each unsynced disk sector may be lost."""

    def take_down(self, world: SimCluster, peer: PeerId) -> None:
        world.lose_power(peer)


class TornWrite(_Outage):
    """Cuts the power in the middle of the last write."""

    def take_down(self, world: SimCluster, peer: PeerId) -> None:
        world.tear_write(peer)


class KillAll(_Outage):
    """Kills all peers at once. Each restarts at a random time within `for_s` seconds (default 3)."""

    is_cluster_wide = True

    def inject(self, world: SimCluster) -> EndFault | None:
        for peer in world.ids:
            world.keep_down(peer)
            self.take_down(world, peer)
        last = self.duration_or(3.0)
        restarts = PendingRestarts(world, list(world.ids))
        for peer in world.ids:
            world.after(self.rng.random() * last, restarts.restart, peer)
        return restarts.restart_all


class PowerLossAll(KillAll):
    """Cuts the power of all peers at once."""

    def take_down(self, world: SimCluster, peer: PeerId) -> None:
        world.lose_power(peer)


class RestartAlone(FaultKind):
    """Cuts the power of all peers. The targets restart at once, and the others when the fault ends."""

    def inject(self, world: SimCluster) -> EndFault | None:
        first = self.targets(world)
        restarts = PendingRestarts(world, list(world.ids))
        for peer in world.ids:
            world.keep_down(peer)
            world.lose_power(peer)
        for peer in first:
            restarts.restart(peer)
        return restarts.restart_all


class PendingRestarts:
    """Tracks stopped peers so that each one is restarted exactly once."""

    def __init__(self, world: SimCluster, peers: list[PeerId]) -> None:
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
    """Kills the peers one at a time over `for_s` seconds (default 5).

    Each is down for `amount` seconds (default 0.5).
    """

    bounds = (0.0, MAX_DURATION_S)

    def inject(self, world: SimCluster) -> EndFault | None:
        peers = self.targets(world)
        interval_s = self.duration_or(5.0) / max(1, len(peers))
        restarts = PendingRestarts(world, [])
        ended: list[bool] = []

        def kill_next(peer: PeerId) -> None:
            if not ended:
                world.keep_down(peer)
                restarts.down.append(peer)
                world.kill(peer)

        for position, peer in enumerate(peers):
            world.after(position * interval_s, kill_next, peer)
            world.after(position * interval_s + min(interval_s, self.amount_or(0.5)), restarts.restart, peer)

        def end() -> None:
            ended.append(True)
            restarts.restart_all()

        return end


class KillTwice(FaultKind):
    """Kills a peer, restarts it within `amount` seconds (default 0.2), and kills it again during recovery."""

    bounds = (0.0, MAX_DURATION_S)

    def inject(self, world: SimCluster) -> EndFault | None:
        peers = self.targets(world)
        restarts = PendingRestarts(world, list(peers))
        for peer in peers:
            world.keep_down(peer)
            world.kill(peer)
            first = self.rng.random() * self.amount_or(0.2)
            world.after(first, self._restart_briefly, world, peer, restarts)
        return restarts.restart_all

    def _restart_briefly(self, world: SimCluster, peer: PeerId, restarts: PendingRestarts) -> None:
        if peer not in restarts.down:
            return
        world.allow_restart(peer)
        world.keep_down(peer)
        world.after(self.rng.random() * 0.2, self._kill_again, world, peer, restarts)

    @staticmethod
    def _kill_again(world: SimCluster, peer: PeerId, restarts: PendingRestarts) -> None:
        if peer in restarts.down:
            world.kill(peer)


class KillAt(FaultKind):
    """Kills a peer when it reaches the failpoint named by `amount`. The peer restarts within one second.

    The failpoint stays armed until the fault ends or another failpoint is armed on the same host.
    """

    counted_when_triggered = True
    choices = ALL_FAILPOINTS
    needs_amount = True
    loses_power = False

    def inject(self, world: SimCluster) -> EndFault | None:
        hosts = [world.hosts[peer] for peer in self.targets(world)]
        point = self.fault.amount
        assert isinstance(point, str), f"{self.fault.do} needs the name of a failpoint, got {point!r}"
        for host in hosts:
            host.armed, host.restart_after_s = point, self.rng.random()
            host.loses_power = self.loses_power

        def disarm() -> None:
            for host in hosts:
                if host.armed == point:
                    host.armed = None

        return disarm if hosts else None


class PowerLossAt(KillAt):
    """Cuts a peer's power when it reaches the failpoint named by `amount`."""

    loses_power = True


class Freeze(FaultKind):
    """Suspends the process until the fault ends, like SIGSTOP and SIGCONT."""

    def inject(self, world: SimCluster) -> EndFault | None:
        processes = [
            (peer, world.hosts[peer].boot_id) for peer in self.targets(world) if world.running(peer) is not None
        ]
        for peer, _ in processes:
            world.freeze(peer)

        def thaw() -> None:
            for peer, boot_id in processes:
                if world.hosts[peer].boot_id == boot_id:
                    world.thaw(peer)

        return thaw if processes else None


class CpuStarvation(FaultKind):
    """Delays every iteration of the peer's event loop by `amount` seconds (default 0.25), as on an overloaded CPU."""

    bounds = (0.0, MAX_DURATION_S)

    def inject(self, world: SimCluster) -> EndFault | None:
        delay_s = self.amount_or(0.25)
        hosts = [world.hosts[peer] for peer in self.targets(world)]
        for host in hosts:
            host.step_delays_s.append(delay_s)

        def restore() -> None:
            for host in hosts:
                host.step_delays_s.remove(delay_s)

        return restore if hosts else None


class VersionChange(_Outage):
    """Restarts a peer with a release whose feature level (protocol version) is `amount` (default: the newest)."""

    bounds = (OLDEST, NEWEST)

    def take_down(self, world: SimCluster, peer: PeerId) -> None:
        world.install(peer, int(self.amount_or(NEWEST)))


class TransferFault(FaultKind):
    """Asks the leader to transfer its leadership. If `Fault.to` names one peer, that peer is to become the leader."""

    has_other_side = True
    is_cluster_wide = True
    has_duration = False

    def inject(self, world: SimCluster) -> EndFault | None:
        leader = world.leader()
        to = resolve_peers(world, self.fault.to, []) if len(self.fault.to) == 1 else []
        if leader is None or not leader.raft.transfer(to[0] if to else None):
            return None
        world.wake(leader.id)
        return nothing_to_undo


class Campaign(FaultKind):
    """Makes one of the targets start an election at once, as the delayed request of an abandoned transfer would.

    Unlike a timeout, this replaces a leader while its flushes and messages are still in flight.
    """

    has_duration = False

    def inject(self, world: SimCluster) -> EndFault | None:
        targets = self.targets(world)
        rafts = [host.peer.raft for host in world.live() if host.peer is not None and host.id in targets]
        followers = [(raft, raft.leader) for raft in rafts if raft.role == "follower" and raft.leader is not None]
        if not followers:
            return None
        raft, leader = max(
            followers, key=lambda pair: (pair[0].log.last_term, pair[0].last_index + 2 * self.rng.random())
        )
        world.wake(raft.me)
        raft.receive(leader, TimeoutNow(raft.term))
        return nothing_to_undo


class Overload(FaultKind):
    """Overloads each target peer by sending it `amount` task submissions (default 200) at once."""

    bounds = (1.0, MAX_BURST)
    has_duration = False

    def inject(self, world: SimCluster) -> EndFault | None:
        peers = [peer for peer in self.targets(world) if world.running(peer) is not None]
        if world.clients is None:
            return None
        for peer in peers:
            world.clients.burst(peer, int(self.amount_or(200.0)))
        return nothing_to_undo if peers else None


MAX_JUMP_S = 2e9
"""The largest wall clock jump that a scenario may request, in seconds (enough to go back to 1970)."""


class ClockJump(FaultKind):
    """Shifts the wall clock by `amount` seconds until the fault ends. The default is random, within one hour."""

    bounds = (-MAX_JUMP_S, MAX_JUMP_S)

    def inject(self, world: SimCluster) -> EndFault | None:
        by_ms = int(1_000 * self.amount_or(self.rng.between(-3_600.0, 3_600.0)))
        clocks = [world.hosts[peer].clock for peer in self.targets(world)]
        for clock in clocks:
            clock.wall_offset_ms += by_ms

        def restore() -> None:
            for clock in clocks:
                clock.wall_offset_ms -= by_ms

        return restore if clocks else None


class ClockRate(FaultKind):
    """Makes a peer's monotonic clock run faster or slower by the factor `amount`.

    The default is a random factor between 0.99 and 1.01. The factor must stay within the clock drift that the peers are
    configured to tolerate, because Quorate's guarantees do not cover larger drift.
    """

    bounds = (1.0 - RATE_BOUND, 1.0 + RATE_BOUND)

    def inject(self, world: SimCluster) -> EndFault | None:
        factor = self.amount_or(self.rng.between(0.99, 1.01))
        hosts = [world.hosts[peer] for peer in self.targets(world)]
        for host in hosts:
            host.rates.append(factor)
            host.update_clock_rate()
            world.wake(host.id)

        def restore() -> None:
            for host in hosts:
                host.rates.remove(factor)
                host.update_clock_rate()
                world.wake(host.id)

        return restore if hosts else None
