"""Inject faults into a cluster that the chaos test started itself, with one method per kind of fault.

Invariants:
- Each fault reverts itself. If the run ends first, `heal` reverts it.
- At most one disk is lost at a time, and only while all peers are ready, because durability requires a majority of the
  disks.
- Steps that must be atomic, such as a kill or a wipe, contain no `await`, so cancellation cannot split them.
- An unexpected exit, or a start from corrupt files, is recorded as an incident and never attributed to the fault.
"""

import asyncio
import shutil
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence

from quorate.consensus.storage.wal_format import SECTOR
from quorate.netsim.live import wal_files
from quorate.netsim.live.evidence import Incident
from quorate.netsim.live.http_client import PeerHttpClient
from quorate.netsim.live.managed import ManagedCluster, PeerExitedError
from quorate.netsim.live.monitor import ClusterMonitor
from quorate.netsim.live.network.links import AppliedRule, Pair, both_directions
from quorate.netsim.live.network.proxy import AddLatency, HoldTraffic, LimitBandwidth, ResetConnections
from quorate.netsim.live.plan import FAMILIES, NETWORK_FAMILIES, FaultSkipped
from quorate.netsim.live.run_log import FaultFields, RunLog
from quorate.netsim.scenario.scenario import Fault

EXIT_STARTUP_ERROR = 1
EXIT_FATAL = 70
"""EX_SOFTWARE, the exit code of a peer after a fatal disk error."""
READY_TIMEOUT_S = 15.0
RECOVERY_TIMEOUT_S = 60.0
STARTUP_FAILURE_TIMEOUT_S = 30.0
SHUTDOWN_TIMEOUT_S = 30.0
DISK_ERROR_DELAY_S = 0.5
"""Seconds that a peer may take to log a write that failed just before its disk had space again."""
POLL_INTERVAL_S = 0.05
MAX_RESTARTS = 3
MAX_HEADROOM_BYTES = 64 * 1024

LINK_KINDS = frozenset(kind for family in NETWORK_FAMILIES for kind in FAMILIES[family])


class LiveFaultInjector:
    """Executes a fault schedule and restarts peers that exit unexpectedly.

    It affects only the peers that `http` addresses, which form one Raft group.
    """

    def __init__(self, cluster: ManagedCluster, http: PeerHttpClient, monitor: ClusterMonitor, run_log: RunLog) -> None:
        self._cluster = cluster
        self._peers = http.peers
        self._http = http
        self._monitor = monitor
        self._run_log = run_log
        self._active_rules: list[AppliedRule] = []
        self._limited: set[str] = set()
        self._down: set[str] = set()
        """Peers that are expected to be down."""
        self._injectors: dict[str, Callable[[Fault], Awaitable[None]]] = {
            "kill": self._kill,
            "freeze": self._freeze,
            "kill_shard": self._kill,
            "freeze_shard": self._freeze,
            "partition": self._partition,
            "one_way": self._one_way,
            "partial": self._partition,
            "slow_link": self._degrade_links,
            "bandwidth_limit": self._degrade_links,
            "drop": self._drop,
            "disk_full": self._disk_full,
            "wipe": self._wipe,
            "corrupt_wal": self._corrupt,
        }

    async def run(self, plan: Sequence[Fault]) -> None:
        """Inject the scheduled faults, and keep restarting peers that exit unexpectedly until cancelled."""
        network_faults = [fault for fault in plan if fault.do in LINK_KINDS]
        peer_faults = [fault for fault in plan if fault.do not in LINK_KINDS]
        async with asyncio.TaskGroup() as group:
            for sequence in (network_faults, peer_faults):
                group.create_task(self._run_sequence(sequence))
            group.create_task(self._supervise())

    async def inject(self, fault: Fault) -> None:
        """Inject one fault now, and return when it has ended."""
        try:
            await self._injectors[fault.do](fault)
        except FaultSkipped as reason:
            self._run_log.record_skip(fault.do, str(reason))

    async def heal(self) -> None:
        """Restore every link, restart or thaw every peer and remove every resource limit."""
        await self._cluster.network.links.remove_rules(self._active_rules)
        self._active_rules.clear()
        for peer in self._peers:
            self._cluster.processes.thaw(peer)
            if peer in self._limited:  # The peer may be exiting right now, so always restart it.
                self._cluster.processes.kill(peer)
            self._report_unexpected_exit(peer)
            if self._cluster.processes.exit_code(peer) is not None:
                self._start(peer)
        self._limited.clear()
        self._down.clear()

    # --- scheduling and supervision

    async def _run_sequence(self, plan: Sequence[Fault]) -> None:
        for fault in plan:
            await asyncio.sleep(max(0.0, fault.at - self._run_log.now()))
            await self.inject(fault)

    async def _supervise(self) -> None:
        """Report peers that exit unexpectedly and restart each up to `MAX_RESTARTS` times."""
        restarts: Counter[str] = Counter()
        while True:
            for peer in self._peers:
                if peer not in self._down and self._report_unexpected_exit(peer):
                    restarts[peer] += 1
                    if restarts[peer] > MAX_RESTARTS:
                        self._down.add(peer)
                    else:
                        self._start(peer)
            await asyncio.sleep(POLL_INTERVAL_S)

    def _report_unexpected_exit(self, peer: str) -> bool:
        code = self._cluster.processes.exit_code(peer)
        if code is None or peer in self._down:
            return False
        message = f"the peer exited unexpectedly with code {code}: {self._cluster.log_tail(peer)}"
        self._run_log.record_incident(Incident(self._run_log.now(), peer, "peers_stay_up", message))
        return True

    def _start(self, peer: str) -> None:
        self._cluster.start(peer)
        self._down.discard(peer)
        self._run_log.record_event("start", peer)

    # --- processes

    async def _kill(self, fault: Fault) -> None:
        targets = self._resolve(fault.on, ())
        self._down.update(targets)
        message = f"kill -9 of {self._format_peers(targets)}"
        self._cluster.processes.kill(*targets)
        fault_fields = self._run_log.record_fault(fault, message, targets)
        for peer in targets:
            self._run_log.record_event("kill", peer)
        await asyncio.sleep(fault.for_s or 0.0)
        for peer in targets:
            self._start(peer)
        self._run_log.record_fault_end(fault_fields)

    async def _freeze(self, fault: Fault) -> None:
        targets = self._resolve(fault.on, ())
        fault_fields = self._run_log.record_fault(
            fault, f"{self._format_peers(targets)} frozen for {fault.for_s:.1f} s", targets
        )
        for peer in targets:
            self._cluster.processes.freeze(peer)
            self._run_log.record_event("freeze", peer)
        await asyncio.sleep(fault.for_s or 0.0)
        for peer in targets:
            self._cluster.processes.thaw(peer)
            self._run_log.record_event("thaw", peer)
        self._run_log.record_fault_end(fault_fields)

    # --- links

    async def _partition(self, fault: Fault) -> None:
        resets = fault.amount == "reset"
        rule, mode = (
            (ResetConnections(), "connections reset") if resets else (HoldTraffic(), "traffic blocked silently")
        )
        side, other_side = self._sides(fault)
        message = f"partition {self._format_partition(side, other_side)} for {fault.for_s:.1f} s, {mode}"
        fault_fields = self._run_log.record_fault(fault, message, side, other_side)
        await self._hold_rules(
            fault, fault_fields, await self._cluster.network.links.add_rule(both_directions(side, other_side), rule)
        )

    async def _one_way(self, fault: Fault) -> None:
        sources, targets = self._sides(fault)
        pairs: list[Pair] = [(source, target) for source in sources for target in targets]
        message = (
            f"traffic from {self._format_peers(sources)} to {self._format_peers(targets)} blocked for "
            f"{fault.for_s:.1f} s"
        )
        fault_fields = self._run_log.record_fault(fault, message, sources, targets)
        await self._hold_rules(fault, fault_fields, await self._cluster.network.links.hold_one_way(pairs))

    async def _degrade_links(self, fault: Fault) -> None:
        (side, other_side), amount = self._sides(fault), float(fault.amount or 0.0)
        rule, effect = (
            (AddLatency(amount), f"delayed by {amount * 1000:.0f} ms")
            if fault.do == "slow_link"
            else (LimitBandwidth(amount), f"limited to {amount / 1000:.0f} kB/s")
        )
        message = f"{self._format_peers(side)} <-> {self._format_peers(other_side)} {effect} for {fault.for_s:.1f} s"
        applied = await self._cluster.network.links.add_rule(both_directions(side, other_side), rule)
        await self._hold_rules(fault, self._run_log.record_fault(fault, message, side, other_side), applied)

    async def _drop(self, fault: Fault) -> None:
        side, other_side = self._sides(fault)
        self._cluster.network.links.drop(both_directions(side, other_side))
        self._run_log.record_fault_end(
            self._run_log.record_fault(fault, f"all connections of {self._format_peers(side)} reset", side, other_side)
        )

    async def _hold_rules(self, fault: Fault, fault_fields: FaultFields, applied: list[AppliedRule]) -> None:
        self._active_rules += applied
        await asyncio.sleep(fault.for_s or 0.0)
        await self._cluster.network.links.remove_rules(applied)
        self._active_rules = self._active_rules[len(applied) :]  # Network faults never overlap.
        self._run_log.record_fault_end(fault_fields)

    # --- disks

    async def _disk_full(self, fault: Fault) -> None:
        (peer, *_) = await self._targets_when_healthy(fault)
        written = wal_files.written_bytes(self._cluster.data(peer))
        # Disks fill up in whole sectors.
        limit_bytes = (written + int(fault.amount or 0) % MAX_HEADROOM_BYTES) // SECTOR * SECTOR
        fault_fields = self._run_log.record_fault(
            fault, f"file size on {self._format_peers([peer])} limited to {limit_bytes:,} bytes", [peer]
        )
        self._down.add(peer)
        self._limited.add(peer)
        log_length = len(self._cluster.processes.read_log(peer))
        self._cluster.limit_file_size(peer, limit_bytes)
        await self._wait_for_exit(peer, fault.for_s or 0.0)
        self._cluster.limit_file_size(peer, None)
        code = await self._wait_for_exit(peer, DISK_ERROR_DELAY_S)
        if code is None and "disk_failed" in self._cluster.processes.read_log(peer)[log_length:]:
            code = await self._wait_for_exit(peer, SHUTDOWN_TIMEOUT_S)  # The peer is still stopping its workers.
        if code is None:
            self._down.discard(peer)
        else:
            if code != EXIT_FATAL:
                message = (
                    f"the peer exited with code {code} on a full disk, expected {EXIT_FATAL}: "
                    f"{self._cluster.log_tail(peer)}"
                )
                self._run_log.record_incident(Incident(self._run_log.now(), peer, "peers_stay_up", message))
            self._run_log.record_event("kill", peer, reason="disk full")
            self._start(peer)
        self._limited.discard(peer)
        self._run_log.record_fault_end(fault_fields)

    async def _wipe(self, fault: Fault) -> None:
        (peer, *_) = await self._targets_when_healthy(fault)
        self._stop(peer)
        shutil.rmtree(self._cluster.data(peer))
        self._run_log.record_event("wipe", peer)
        fault_fields = self._run_log.record_fault(
            fault, f"data directory of {self._format_peers([peer])} deleted", [peer]
        )
        await asyncio.sleep(fault.for_s or 0.0)
        self._start(peer)
        await self._wait_for_recovery(peer)
        self._run_log.record_fault_end(fault_fields)

    async def _corrupt(self, fault: Fault) -> None:
        (peer, *_) = await self._targets_when_healthy(fault)
        self._stop(peer)
        try:
            flipped = wal_files.flip(self._cluster.data(peer), int(fault.amount or 0))
        except wal_files.EmptyWalError as reason:
            self._start(peer)
            raise FaultSkipped(str(reason)) from reason
        where = f"{flipped.path.name} at offset {flipped.offset}"
        fault_fields = self._run_log.record_fault(
            fault, f"one byte corrupted on {self._format_peers([peer])}: {where}", [peer]
        )
        try:
            self._cluster.start(peer)
            code = await self._wait_for_exit(peer, STARTUP_FAILURE_TIMEOUT_S)
            if code != EXIT_STARTUP_ERROR or flipped.path.name not in self._cluster.log_tail(peer):
                message = (
                    f"the peer did not report the corruption in {where} (exit code {code}): "
                    f"{self._cluster.log_tail(peer)}"
                )
                self._run_log.record_incident(
                    Incident(self._run_log.now(), peer, "corruption_prevents_startup", message)
                )
        finally:
            self._cluster.processes.kill(peer)
            wal_files.restore(flipped)
        self._start(peer)
        self._run_log.record_fault_end(fault_fields)

    def _stop(self, peer: str) -> None:
        self._down.add(peer)
        self._cluster.processes.kill(peer)
        self._run_log.record_event("kill", peer)

    async def _targets_when_healthy(self, fault: Fault) -> list[str]:
        """Wait until all peers are ready and return the fault's targets. Raises `FaultSkipped` on timeout."""
        try:
            waiting = await self._cluster.wait_until_ready(self._http, self._peers, READY_TIMEOUT_S)
        except PeerExitedError as error:
            raise FaultSkipped(
                "this fault can only be injected into a healthy cluster, but a peer's process has just exited"
            ) from error
        if waiting:
            raise FaultSkipped(
                "this fault can only be injected into a healthy cluster, but these peers did not become "
                f"ready within {READY_TIMEOUT_S:g} s: {', '.join(waiting)}"
            )
        return self._resolve(fault.on, ())

    async def _wait_for_recovery(self, peer: str) -> None:
        try:
            waiting = await self._cluster.wait_until_ready(self._http, (peer,), RECOVERY_TIMEOUT_S)
        except PeerExitedError:
            return  # `_supervise` reports the exit.
        if waiting:
            message = f"the peer is still not ready {RECOVERY_TIMEOUT_S:g} s after it was started"
            self._run_log.record_incident(Incident(self._run_log.now(), peer, "peers_stay_up", message))

    async def _wait_for_exit(self, peer: str, timeout_s: float) -> int | None:
        """Wait for the peer to exit and return its exit code, or None on timeout."""
        deadline = asyncio.get_running_loop().time() + timeout_s
        while asyncio.get_running_loop().time() < deadline:
            if (code := self._cluster.processes.exit_code(peer)) is not None:
                return code
            await asyncio.sleep(POLL_INTERVAL_S)
        return self._cluster.processes.exit_code(peer)

    # --- target selection

    def _sides(self, fault: Fault) -> tuple[list[str], list[str]]:
        if fault.on == ("others",):
            other_side = self._resolve(fault.to, ())
            return self._resolve(("others",), other_side), other_side
        side = self._resolve(fault.on, ())
        return side, self._resolve(fault.to, side)

    def _resolve(self, names: Sequence[str], excluded: Sequence[str]) -> list[str]:
        peers = self._peers
        found: list[str] = []
        for name in names:
            if name == "all":
                found += peers
            elif name == "others":
                found += [peer for peer in peers if peer not in excluded]
            elif name == "leader":
                found.append(self._monitor.leader() or peers[0])
            else:
                found.append(name)
        return sorted(set(found))

    def _format_partition(self, side: Sequence[str], other_side: Sequence[str]) -> str:
        """Describe which peers a network partition separates.

        A peer that appears in both arguments is cut off from all other peers, and so forms a third side.
        """
        both = [peer for peer in side if peer in other_side]
        sides = [[peer for peer in group if peer not in both] for group in (side, other_side)]
        return " | ".join(self._format_peers(part) for part in (*sides, *([peer] for peer in both)) if part)

    def _format_peers(self, peers: Sequence[str]) -> str:
        leader = self._monitor.leader()
        return ", ".join(f"{peer} (leader)" if peer == leader else peer for peer in peers)
