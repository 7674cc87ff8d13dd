"""Faults that stop, suspend, slow down or overload peers, transfer their leadership or disturb their clocks."""

from collections.abc import Callable

from quorate.consensus.protocol.messages import TimeoutNow
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.world.cluster import SimCluster
from quorate.netsim.world.faults.base import ActiveFault, resolve_peers
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.releases import FAULTY_RELEASE, NEXT_RELEASE

Stop = Callable[[SimCluster, PeerId], None]


def outage(fault: ActiveFault, stop: Stop = SimCluster.kill) -> None:
    """Stop the targets, by default like `kill -9`, and keep them down until the fault ends."""
    for peer in fault.targets:
        fault.keep_down(peer)
        stop(fault.world, peer)


def site_outage(fault: ActiveFault, stop: Stop = SimCluster.kill) -> None:
    """Stop all peers at once. Each restarts at a random time within `for_s` seconds (default 3)."""
    _stop_all(fault, stop)
    for peer in fault.world.ids:
        fault.world.after(fault.rng.random() * fault.duration_or(3.0), fault.restart, peer)


def restart_alone(fault: ActiveFault) -> None:
    """Cut the power of all peers. The targets restart at once, and the others when the fault ends."""
    _stop_all(fault, SimCluster.lose_power)
    for peer in fault.targets:
        fault.restart(peer)


def _stop_all(fault: ActiveFault, stop: Stop) -> None:
    for peer in fault.world.ids:
        fault.keep_down(peer)
        stop(fault.world, peer)


def evict(fault: ActiveFault) -> None:
    """Empty the workflow cache of the targets, as memory pressure does."""
    for peer in fault.live_peers():
        fault.took_effect = True
        if peer.id in fault.world.workflow_workers:
            fault.world.workflow_workers[peer.id].evict_workflows()


def change_version(fault: ActiveFault) -> None:
    """Restart a peer with the simulated release `amount` (default: the next release)."""
    outage(fault, lambda world, peer: world.install(peer, int(fault.amount_or(NEXT_RELEASE))))


def install_faulty_release(fault: ActiveFault) -> None:
    """Upgrade the targets to a release that diverges `amount` entries later, and roll them back when the fault ends.

    The first peer is never upgraded, because only a peer with the previous release can reveal the change.
    """
    world = fault.world
    reference = world.running(world.ids[0])
    if reference is None or not reference.proctor.had_session:
        return
    last_index = max([peer.raft.last_index for peer in (reference, *world.live_peers())])
    for host in fault.hosts:
        if host.id != reference.id and host.release != FAULTY_RELEASE:
            host.faulty_from = last_index + int(fault.amount_or(20))
            fault.on_end(_restart_with, world, host.id, host.release)
            _restart_with(world, host.id, FAULTY_RELEASE)


def _restart_with(world: SimCluster, peer: PeerId, release: int) -> None:
    world.keep_down(peer)
    world.install(peer, release)
    world.allow_restart(peer)


def rolling_restart(fault: ActiveFault) -> None:
    """Kill the peers one at a time over `for_s` seconds (default 5), each for `amount` seconds (default 0.5)."""

    def kill(peer: PeerId) -> None:
        if not fault.is_over:
            fault.keep_down(peer)
            fault.world.kill(peer)

    for position, peer in enumerate(fault.targets):
        interval_s = fault.duration_or(5.0) / len(fault.targets)
        fault.world.after(position * interval_s, kill, peer)
        fault.world.after(position * interval_s + min(interval_s, fault.amount_or(0.5)), fault.restart, peer)
        fault.took_effect = True


def kill_twice(fault: ActiveFault) -> None:
    """Kill a peer, restart it within `amount` seconds (default 0.2), and kill it again during recovery."""
    world = fault.world

    def restart_briefly(peer: PeerId) -> None:
        if not fault.is_over:
            world.allow_restart(peer)
            world.keep_down(peer)
            world.after(fault.rng.random() * 0.2, kill_again, peer)

    def kill_again(peer: PeerId) -> None:
        if not fault.is_over:
            world.kill(peer)

    outage(fault)
    for peer in fault.targets:
        world.after(fault.rng.random() * fault.amount_or(0.2), restart_briefly, peer)


def arm_failpoint(fault: ActiveFault) -> None:
    """Kill a peer or cut its power when it reaches the failpoint `amount`. The peer restarts within one second.

    The failpoint stays armed until the fault ends or another failpoint is armed on the same host.
    """

    def disarm(host: SimHost) -> None:
        if host.armed == fault.spec.amount:
            host.armed = None

    for host in fault.hosts:
        host.armed = str(fault.spec.amount)
        host.restart_after_s = fault.rng.random()
        host.loses_power = fault.spec.do == "power_at"
        fault.on_end(disarm, host)


def freeze(fault: ActiveFault) -> None:
    """Suspend the process until the fault ends, like SIGSTOP and SIGCONT."""

    def thaw(host: SimHost, boot_id: int) -> None:
        if host.boot_id == boot_id:
            fault.world.thaw(host.id)

    for host in fault.hosts:
        if host.peer is not None:
            fault.world.freeze(host.id)
            fault.on_end(thaw, host, host.boot_id)


def starve(fault: ActiveFault) -> None:
    """Delay every iteration of the peer's event loop by `amount` seconds (default 0.25), as on an overloaded CPU."""
    for host in fault.hosts:
        fault.add(host.step_delays_s, fault.amount_or(0.25))


def transfer(fault: ActiveFault) -> None:
    """Ask the leader to transfer its leadership. If `Fault.to` names one peer, that peer is to become the leader."""
    leader = fault.world.leader()
    to = resolve_peers(fault.world, fault.spec.to) if len(fault.spec.to) == 1 else []
    if leader is not None and leader.raft.transfer(to[0] if to else None):
        fault.world.wake(leader.id)
        fault.took_effect = True


def campaign(fault: ActiveFault) -> None:
    """Make one of the targets start an election at once, as the delayed request of an abandoned transfer would.

    Unlike a timeout, this replaces a leader while its flushes and messages are still in flight.
    """
    rafts = [peer.raft for peer in fault.live_peers()]
    if followers := [raft for raft in rafts if raft.role == "follower" and raft.leader is not None]:
        raft = max(followers, key=lambda each: (each.log.last_term, each.last_index + 2 * fault.rng.random()))
        assert raft.leader is not None
        fault.world.wake(raft.me)
        raft.receive(raft.leader, TimeoutNow(raft.term))
        fault.took_effect = True


def overload(fault: ActiveFault) -> None:
    """Send each target `amount` task submissions (default 200) at once."""
    for host in fault.hosts:
        if host.peer is not None and fault.world.send_burst is not None:
            fault.world.send_burst(host.id, int(fault.amount_or(200.0)))
            fault.took_effect = True


def shift_wall_clock(fault: ActiveFault) -> None:
    """Shift the wall clock by `amount` seconds until the fault ends. The default is random, within one hour."""
    by_ms = int(1_000 * fault.amount_or(fault.rng.between(-3_600.0, 3_600.0)))

    def shift(host: SimHost, offset_ms: int) -> None:
        host.clock.wall_offset_ms += offset_ms

    for host in fault.hosts:
        shift(host, by_ms)
        fault.on_end(shift, host, -by_ms)


def change_clock_rate(fault: ActiveFault) -> None:
    """Multiply the rate of a peer's monotonic clock by `amount`. The default is random, from 0.99 to 1.01."""
    factor = fault.amount_or(fault.rng.between(0.99, 1.01))

    def update(host: SimHost) -> None:
        host.update_clock_rate()
        fault.world.wake(host.id)

    for host in fault.hosts:
        fault.add(host.rates, factor)
        update(host)
        fault.on_end(update, host)
