"""Decide whether the simulated peers are idle, find their timers, and update their clocks after a skip.

A peer is **serving** if it follows the current leader and has a valid session. A running peer that is not serving is
**cut off**: it only retries, unless it runs tasks in a minority partition.
"""

from collections.abc import Container, Iterator, Mapping

from quorate.consensus.peer import Peer
from quorate.consensus.protocol import codec
from quorate.consensus.protocol.config import TimeoutsConfig
from quorate.consensus.protocol.messages import StatusReport, StatusReportReply
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.testing.workers import LockstepWorkers

NEVER = float("inf")
REPORTS_S = 2.2 * TimeoutsConfig().max_silence_s
"""The time in which the leader learns of a change from the status reports, and its replies inform the other peers."""
CLOCK_FAULTS = frozenset({"clock_jump", "clock_rate"})
SLOWNESS_FAULTS = frozenset({"disk_slow", "starve"})
SKEW_MARGIN_MS = 50
"""The amount by which a clock must exceed the allowed skew for the leader to be sure to notice."""


class PeerActivity:
    def __init__(self, world: World) -> None:
        self._world = world
        self._epoch: object = None
        """A value that changes with every fault, restart and election."""
        self._changed_at = 0.0

    def serving(self) -> dict[str, Peer]:
        leader = self._world.leader()
        if leader is None:
            return {}
        return {
            peer.id: peer
            for peer in self._world.live_peers()
            if peer.raft.leader == leader.id and peer.id in leader.machine.sessions and peer.proctor.trusted(peer.now())
        }

    def has_clock_reading_in_flight(self) -> bool:
        """Return whether a message on the network contains a time that a skip would make outdated."""
        messages = map(codec.decode_message, self._world.network.frames_in_flight())
        return any(isinstance(message, StatusReport | StatusReportReply) for message in messages)

    def timers(self, serving: Mapping[str, Peer], renewed: Container[str]) -> Iterator[float]:
        """Yield the simulation time of each application timer of the peers, or the current time if they are busy.

        Args:
            serving: The serving peers.
            renewed: The IDs of the client sessions that will not expire.
        """
        world = self._world
        leader = self._world.leader()
        if not self._has_settled(serving) or (leader is not None and not _is_leader_idle(leader, serving)):
            yield world.now
            return
        for host in world.live():
            if not isinstance(host.work, LockstepWorkers) or host.work.pending_requests:
                yield world.now
            yield from (world.now + delay_s / host.clock.rate for delay_s in _delays_s(host, serving, renewed))
        if leader is not None:
            yield from self._skew_timers(leader)

    def after_skip(self, seconds: float, serving: Mapping[str, Peer], renewed: Container[str]) -> None:
        """Advance the peers' application timers, and deliver the cluster time as a status reply would."""
        world = self._world
        leader = self._world.leader()
        skipped_s = {host.id: seconds * host.clock.rate for host in world.hosts.values()}
        for peer in self._world.live_peers():
            peer.skip_time(skipped_s)
        if leader is None:
            return
        leases = leader.leader.leases
        elapsed = leader.replica.cluster_time.last_reported()
        sessions = leases.client_ttls_s()
        leases.skip_time(skipped_s[leader.id], [name for name in sessions if name not in renewed])
        for peer in serving.values():
            peer.replica.cluster_time.observe(leader.raft.term, elapsed)
            peer.replica.renewals.record({name: elapsed for name in sessions if name in renewed})

    def _has_settled(self, serving: Mapping[str, Peer]) -> bool:
        """Return whether the peers have had enough time to react to the latest fault."""
        world = self._world
        peers = self._world.live_peers()
        faults = [fault.spec.do for fault in world.active_faults]
        if not world.injected and not faults:
            return len(serving) == len(world.ids)
        boot_ids = [host.boot_id for host in world.hosts.values()]
        epoch = (world.injected.total(), faults, boot_ids, [peer.raft.term for peer in peers])
        if epoch != self._epoch:
            self._epoch = epoch
            self._changed_at = world.now
        settings = world.settings_of(world.ids[0])
        waited_s = world.now - self._changed_at
        if SLOWNESS_FAULTS.intersection(faults):  # A slow leader resigns, but not before its minimum tenure.
            return waited_s > settings.leadership.min_tenure_s + settings.session_ttl_s
        if CLOCK_FAULTS.issuperset(faults) and len(peers) == len(world.ids):
            return waited_s > REPORTS_S and len(serving) == len(world.ids)
        has_lease = [peer.id for peer in peers if peer.proctor.trusted(peer.now())]
        return waited_s > settings.session_ttl_s and has_lease == list(serving)

    def _skew_timers(self, leader: Peer) -> Iterator[float]:
        """Yield the times at which the leader's clock has drifted far enough from another one to cause a transfer."""
        world = self._world
        own = self._world.hosts[leader.id].clock
        limit_ms = leader.settings.max_skew_ms + SKEW_MARGIN_MS
        for other in (host.clock for host in world.live() if host.clock.rate != own.rate):
            drift = own.rate - other.rate
            delay_s = ((limit_ms if drift > 0 else -limit_ms) - own.wall_ms() + other.wall_ms()) / 1000 / drift
            if delay_s > -REPORTS_S:
                yield world.now + delay_s


def _is_leader_idle(leader: Peer, serving: Mapping[str, Peer]) -> bool:
    """Return whether every serving peer has applied the whole log, and only serving peers have sessions."""
    raft = leader.raft
    return (
        raft.accepting
        and leader.id in serving
        and leader.machine.term == raft.term
        and leader.machine.sessions.keys() == serving.keys()
        and all(peer.raft.applied_index == raft.last_index for peer in serving.values())
    )


def _delays_s(host: SimHost, serving: Mapping[str, Peer], renewed: Container[str]) -> Iterator[float]:
    """Yield the time until each application timer of a peer on its own clock, or 0 if the peer is busy."""
    peer = host.live_peer
    machine = peer.machine
    elapsed = peer.replica.cluster_time.elapsed()
    yield peer.island.runner.wake_at() - peer.now()
    if peer.id not in serving:
        return
    if _is_busy(peer):
        yield 0.0
    pause = machine.pauses.get(("peer", peer.id))
    if pause is not None and pause.drain_deadline is not None and pause.drain_deadline > elapsed - REPORTS_S * 1000:
        yield (pause.drain_deadline - elapsed) / 1000
    if not peer.raft.leading:
        return
    leader = peer.leader
    elapsed_due, wall_due = machine.next_due()
    if elapsed_due is not None:
        yield (elapsed_due - elapsed) / 1000
    for due_ms in (wall_due, machine.schedules.next_ms()):
        if due_ms is not None:
            yield (due_ms - leader.scheduling_ms()) / 1000
    yield from (ttl_s for name, ttl_s in leader.leases.client_ttls_s().items() if name not in renewed)


def _is_busy(peer: Peer) -> bool:
    """Return whether a serving peer has work in progress, or will find some without further input."""
    replica = peer.replica
    island = peer.island
    session = peer.machine.sessions[peer.id]
    free = min(session.slots - session.running, peer.attempts.slots - peer.attempts.held)
    keepalives = (peer.proctor, replica.keepalives, peer.client_keepalives)
    periodic = (*keepalives, peer.handler_rpc, peer.reporter, island, peer.blobs.scrubber)
    return bool(
        replica.proposer.pending
        or any(part.wake_at() != NEVER for part in replica.ticker.parts if part not in periodic)
        or min(peer.attempts.planner.due, peer.attempts.delegated.due) != NEVER
        or (free > 0 and peer.machine.ready_for(session, 1))
        or session.missed_claim
        or peer.machine.awaits_activity(peer.id)
        or island.active
    )
