"""Inject two faults: kill the leader, and freeze another peer.

A fault that interrupts fewer than `MIN_INTERRUPTED_ATTEMPTS` attempts is repeated. The cluster must detect each fault
and recover on its own. The killed process is simply restarted, and the frozen one is resumed.
"""

import asyncio
import time
from collections.abc import Callable

import msgspec

from examples.orders.demo.api import ClusterApi
from examples.orders.demo.probe import Probe
from examples.orders.shop.attempts import AttemptReader
from quorate.launcher import ProcessLauncher, list_descendants

MIN_INTERRUPTED_ATTEMPTS = 5
TRIES = 3
# Longer than the 5 s session TTL, so the frozen peer's tasks are reassigned and it resumes with stale fencing tokens.
FROZEN_S = 7.0
DOWN_S = 1.5
FAILOVER_TIMEOUT_S = 30.0
REJOIN_TIMEOUT_S = 30.0
POLL_INTERVAL_S = 0.01


class Incident(msgspec.Struct, frozen=True):
    """An injected fault and the recovery times, measured from outside the cluster."""

    kind: str
    peer: str
    running: int
    """Number of attempts that the fault interrupted."""
    failover_s: float | None
    """Seconds until the cluster acknowledged a new write, or None on timeout."""
    rejoin_s: float | None
    """Seconds from the peer's restart until it was ready, or None on timeout."""
    returned_ns: int
    """The time at which the process was restarted or resumed."""
    pids: tuple[int, ...]
    """The processes of the peer, including the workers that ran its attempts."""
    at_ns: int
    """The time at which the process was killed or frozen."""


class FaultInjector:
    """Kills and freezes peers, one at a time."""

    def __init__(
        self,
        peers: ClusterApi,
        processes: ProcessLauncher,
        probe: Probe,
        attempts: AttemptReader,
        start_peer: Callable[[str], int],
        log: Callable[[str], None],
    ) -> None:
        self._peers = peers
        self._processes = processes
        self._probe = probe
        self._attempts = attempts
        self._start_peer = start_peer
        self._log = log
        self.incidents: list[Incident] = []
        self.down: set[str] = set()
        """Peers that are currently stopped on purpose."""

    async def kill_leader(self) -> None:
        for _ in range(TRIES):
            incident = await self._kill(await self._peers.leader())
            self.incidents.append(incident)
            if incident.running >= MIN_INTERRUPTED_ATTEMPTS:
                return
            self._log(f"Only {incident.running} tasks were interrupted, so the fault is repeated.")

    async def freeze_another(self, submit_more: Callable[[], None]) -> None:
        """Freeze a peer other than the one that the demo killed earlier, preferably a follower.

        The freeze is repeated if it interrupts too few tasks. Before each freeze, `submit_more` is called to submit
        more orders, so that the peer is busy.
        """
        killed = {incident.peer for incident in self.incidents}
        leader = await self._peers.leader()
        names = sorted(set(self._peers.base) - killed, key=lambda name: name == leader) or [leader]
        for _ in range(TRIES):
            submit_more()
            incident = await self._freeze(names[0])
            self.incidents.append(incident)
            if incident.running >= MIN_INTERRUPTED_ATTEMPTS:
                return
            self._log(f"Only {incident.running} tasks were interrupted, so the fault is repeated.")

    async def _kill(self, peer: str) -> Incident:
        pids = await self._wait_until_busy(peer)
        at_ns = time.monotonic_ns()
        at_s = at_ns / 1e9
        self.down.add(peer)
        self._processes.kill(peer)
        running = self._running_at(pids, at_ns)
        self._log(f"[bold]Fault 2:[/] kill -9 of the leader, peer {peer}, with {running} tasks running.")
        failover_s = await self._probe.measure_failover(at_s, FAILOVER_TIMEOUT_S)
        if failover_s is None:
            self._log(f"No write was acknowledged for {FAILOVER_TIMEOUT_S:g} s.")
        else:
            self._log(f"Peer {await self._peers.leader()} is the new leader. Writes resumed after {failover_s:.2f} s.")
        await asyncio.sleep(DOWN_S)
        returned_ns = time.monotonic_ns()
        self._start_peer(peer)
        self.down.discard(peer)
        self._log(f"Restarting peer {peer} from its data directory.")
        rejoin_s = await self._wait_until_ready(peer, returned_ns)
        return Incident("killed", peer, running, failover_s, rejoin_s, returned_ns, pids, at_ns)

    async def _freeze(self, peer: str) -> Incident:
        pids = await self._wait_until_busy(peer)
        at_ns = time.monotonic_ns()
        at_s = at_ns / 1e9
        self._processes.freeze(peer)
        running = self._running_at(pids, at_ns)
        self._log(f"[bold]Fault 3:[/] peer {peer} is frozen (SIGSTOP) with {running} tasks running.")
        failover_s = await self._probe.measure_failover(at_s, FAILOVER_TIMEOUT_S)
        if failover_s is not None:
            self._log(f"The other peers continue: the next write took {failover_s:.2f} s.")
        await asyncio.sleep(max(0.0, at_s + FROZEN_S - time.monotonic()))
        returned_ns = time.monotonic_ns()
        self._processes.thaw(peer)
        self._log(f"Resuming peer {peer}. Its lease expired, so its tasks were reassigned.")
        rejoin_s = await self._wait_until_ready(peer, returned_ns)
        return Incident("frozen", peer, running, failover_s, rejoin_s, returned_ns, pids, at_ns)

    async def _wait_until_busy(self, peer: str) -> tuple[int, ...]:
        """Wait a few seconds until a peer is busy, so that a fault will interrupt tasks. Return its processes."""
        pids: tuple[int, ...] = ()
        for _ in range(300):
            pids = tuple(list_descendants(self._processes[peer].pid))
            if self._running(pids) >= MIN_INTERRUPTED_ATTEMPTS:
                break
            await asyncio.sleep(POLL_INTERVAL_S)
        return pids

    def _running(self, pids: tuple[int, ...]) -> int:
        self._attempts.follow()
        return sum(map(self._attempts.running, pids))

    def _running_at(self, pids: tuple[int, ...], at_ns: int) -> int:
        """Count the attempts that were running at a fault. Workers stop a moment after their peer."""
        self._attempts.follow()
        return self._attempts.running_at(pids, at_ns)

    async def _wait_until_ready(self, peer: str, since_ns: int) -> float | None:
        """Return the seconds until the peer is ready, or None on timeout."""
        since_s = since_ns / 1e9
        while time.monotonic() < since_s + REJOIN_TIMEOUT_S:
            if await self._peers.ready(peer):
                seconds = time.monotonic() - since_s
                self._log(f"Peer {peer} rejoined the cluster after {seconds:.1f} s.")
                return seconds
            await asyncio.sleep(0.05)
        return None
