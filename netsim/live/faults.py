"""What strikes a cluster of this run's own: one method per kind of fault in `plan.FAMILIES`.

Laws
- A fault ends what it began, or leaves it to `heal`, which ends everything there is.
- At most one disk is lost at any moment, and only while all other peers are ready: promise 1 speaks of a majority of
  the disks.
- What cannot be half done (a kill, a folder that goes) is done without a pause, so that the end of the run comes before
  or after it.
- What a peer does by itself (it ends, it starts from damaged files) is an incident, never taken for the fault.
"""

import asyncio
import shutil
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence

from quorate.consensus.storage.wal_format import SECTOR
from quorate.netsim.live.checks.evidence import Incident
from quorate.netsim.live.cluster import wal_files
from quorate.netsim.live.cluster.http_client import PeerHttpClient
from quorate.netsim.live.cluster.managed import ManagedCluster, PeerExitedError
from quorate.netsim.live.cluster.monitor import ClusterMonitor
from quorate.netsim.live.network.links import AppliedRule, Pair, both_directions
from quorate.netsim.live.network.proxy import AddLatency, HoldTraffic, LimitBandwidth, ResetConnections
from quorate.netsim.live.plan import FAMILIES, NETWORK_FAMILIES, FaultSkipped
from quorate.netsim.live.run_log import FaultFields, RunLog
from quorate.netsim.scenario.scenario import Fault

EXIT_REFUSED = 1
EXIT_FATAL = 70
"""EX_SOFTWARE: how a peer ends that can no longer trust its disk."""
READY_TIMEOUT_S = 15.0
RECOVERY_TIMEOUT_S = 60.0
STARTUP_FAILURE_TIMEOUT_S = 30.0
POLL_INTERVAL_S = 0.05
MAX_RESTARTS = 3
MAX_HEADROOM_BYTES = 64 * 1024

LINK_KINDS = frozenset(kind for family in NETWORK_FAMILIES for kind in FAMILIES[family])


class LiveFaultInjector:
    def __init__(self, cluster: ManagedCluster, asking: PeerHttpClient, watch: ClusterMonitor, tally: RunLog) -> None:
        self._cluster = cluster
        self._http = asking
        self._monitor = watch
        self._run_log = tally
        self._active_rules: list[AppliedRule] = []
        self._limited: set[str] = set()
        self._down: set[str] = set()
        """Peers that are meant not to run."""
        self._injectors: dict[str, Callable[[Fault], Awaitable[None]]] = {
            "kill": self._kill,
            "freeze": self._freeze,
            "partition": self._partition,
            "one_way": self._one_way,
            "partial": self._partition,
            "slow_link": self._slow_link,
            "narrow": self._limit_bandwidth,
            "drop": self._drop,
            "disk_full": self._disk_full,
            "wipe": self._wipe,
            "damage": self._corrupt,
        }

    async def run(self, plan: Sequence[Fault]) -> None:
        """Until cancelled."""
        of_links = [fault for fault in plan if fault.do in LINK_KINDS]
        of_peers = [fault for fault in plan if fault.do not in LINK_KINDS]
        async with asyncio.TaskGroup() as group:
            for lane in (of_links, of_peers):
                group.create_task(self._run_sequence(lane))
            group.create_task(self._supervise())

    async def heal(self) -> None:
        """Every link open, every peer running, every limit lifted."""
        await self._cluster.network.links.remove_rules(self._active_rules)
        self._active_rules.clear()
        for peer in self._cluster.peers:
            if peer in self._cluster.processes.frozen:
                self._cluster.processes.thaw(peer)
            if peer in self._limited:  # it may be ending at this very moment: in any case it begins anew
                self._cluster.processes.kill(peer)
            self._report_unexpected_exit(peer)
            if self._cluster.processes.exit_code(peer) is not None:
                self._start(peer)
        self._limited.clear()
        self._down.clear()

    # --- lanes -------------------------------------------------------------------------------------------------------

    async def _run_sequence(self, plan: Sequence[Fault]) -> None:
        for fault in plan:
            await asyncio.sleep(max(0.0, fault.at - self._run_log.now()))
            try:
                await self._injectors[fault.do](fault)
            except FaultSkipped as why:
                self._run_log.record_skip(fault.do, str(why))

    async def _supervise(self) -> None:
        """A peer that ended by itself is told and started again, as any supervisor would, and not for ever."""
        restarts: Counter[str] = Counter()
        while True:
            for peer in self._cluster.peers:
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
        words = f"it ended with exit code {code}: {self._cluster.log_tail(peer)}"
        self._run_log.record_incident(Incident(self._run_log.now(), peer, "peers_stay_up", words))
        return True

    def _start(self, peer: str) -> None:
        self._cluster.start(peer)
        self._down.discard(peer)
        self._run_log.record_event("start", peer)

    # --- processes ---------------------------------------------------------------------------------------------------

    async def _kill(self, fault: Fault) -> None:
        struck = self._resolve(fault.on, ())
        self._down.update(struck)
        words = f"kill -9 of {self._format_peers(struck)}"
        self._cluster.processes.kill(*struck)
        facts = self._run_log.record_fault(fault, words, struck)
        for peer in struck:
            self._run_log.record_event("kill", peer)
        await asyncio.sleep(fault.for_s or 0.0)
        for peer in struck:
            self._start(peer)
        self._run_log.record_fault_end(facts)

    async def _freeze(self, fault: Fault) -> None:
        (peer, *_) = self._resolve(fault.on, ())
        struck = self._run_log.record_fault(
            fault, f"{self._format_peers([peer])} frozen for {fault.for_s:.1f} s", [peer]
        )
        self._cluster.processes.freeze(peer)
        self._run_log.record_event("freeze", peer)
        await asyncio.sleep(fault.for_s or 0.0)
        self._cluster.processes.thaw(peer)
        self._run_log.record_event("thaw", peer)
        self._run_log.record_fault_end(struck)

    # --- links -------------------------------------------------------------------------------------------------------

    async def _partition(self, fault: Fault) -> None:
        refused = fault.amount == "reset" and self._cluster.network.can_reset
        rule, how = (ResetConnections(), "connections refused") if refused else (HoldTraffic(), "in silence")
        ones, others = self._sides(fault)
        words = f"{self._format_partition(ones, others)} cut for {fault.for_s:.1f} s, {how}"
        struck = self._run_log.record_fault(fault, words, ones, others)
        await self._hold_rules(
            fault, struck, await self._cluster.network.links.add_rule(both_directions(ones, others), rule)
        )

    async def _one_way(self, fault: Fault) -> None:
        sources, targets = self._sides(fault)
        pairs: list[Pair] = [(source, target) for source in sources for target in targets]
        words = f"nothing arrives from {self._format_peers(sources)} at {self._format_peers(targets)} for {fault.for_s:.1f} s"
        struck = self._run_log.record_fault(fault, words, sources, targets)
        await self._hold_rules(fault, struck, await self._cluster.network.links.hold_one_way(pairs))

    async def _slow_link(self, fault: Fault) -> None:
        ones, others = self._sides(fault)
        delay_s = float(fault.amount or 0.0)
        words = f"{self._format_peers(ones)} <-> {self._format_peers(others)} {delay_s * 1000:.0f} ms late for {fault.for_s:.1f} s"
        laid = await self._cluster.network.links.add_rule(both_directions(ones, others), AddLatency(delay_s))
        await self._hold_rules(fault, self._run_log.record_fault(fault, words, ones, others), laid)

    async def _limit_bandwidth(self, fault: Fault) -> None:
        ones, others = self._sides(fault)
        rate = float(fault.amount or 0.0)
        words = f"{self._format_peers(ones)} <-> {self._format_peers(others)} {rate / 1000:.0f} kB/s for {fault.for_s:.1f} s"
        laid = await self._cluster.network.links.add_rule(both_directions(ones, others), LimitBandwidth(rate))
        await self._hold_rules(fault, self._run_log.record_fault(fault, words, ones, others), laid)

    async def _drop(self, fault: Fault) -> None:
        ones, others = self._sides(fault)
        self._cluster.network.links.drop(both_directions(ones, others))
        self._run_log.record_fault_end(
            self._run_log.record_fault(
                fault, f"all connections of {self._format_peers(ones)} broken once", ones, others
            )
        )

    async def _hold_rules(self, fault: Fault, struck: FaultFields, laid: list[AppliedRule]) -> None:
        self._active_rules += laid
        await asyncio.sleep(fault.for_s or 0.0)
        await self._cluster.network.links.remove_rules(laid)
        self._active_rules = self._active_rules[len(laid) :]  # one at a time in this lane
        self._run_log.record_fault_end(struck)

    # --- disks -------------------------------------------------------------------------------------------------------

    async def _disk_full(self, fault: Fault) -> None:
        (peer, *_) = await self._targets_when_healthy(fault)
        written = wal_files.written_bytes(self._cluster.data(peer))
        room = (written + int(fault.amount or 0) % MAX_HEADROOM_BYTES) // SECTOR * SECTOR  # disks fill up by sectors
        struck = self._run_log.record_fault(
            fault, f"no file of {self._format_peers([peer])} may grow beyond {room:,} bytes", [peer]
        )
        self._down.add(peer)
        self._limited.add(peer)
        self._cluster.processes.limit_file_size(peer, room)
        code = await self._wait_for_exit(peer, fault.for_s or 0.0)
        if code is None:
            self._cluster.processes.limit_file_size(peer, None)
            self._down.discard(peer)
        else:
            if code != EXIT_FATAL:
                words = f"on a full disk it ended with {code}, not {EXIT_FATAL}: {self._cluster.log_tail(peer)}"
                self._run_log.record_incident(Incident(self._run_log.now(), peer, "peers_stay_up", words))
            self._run_log.record_event("kill", peer, why="disk full")
            self._start(peer)
        self._limited.discard(peer)
        self._run_log.record_fault_end(struck)

    async def _wipe(self, fault: Fault) -> None:
        (peer, *_) = await self._targets_when_healthy(fault)
        self._stop(peer)
        shutil.rmtree(self._cluster.data(peer))
        self._run_log.record_event("wipe", peer)
        struck = self._run_log.record_fault(fault, f"the folder of {self._format_peers([peer])} is gone", [peer])
        await asyncio.sleep(fault.for_s or 0.0)
        self._start(peer)
        await self._wait_for_recovery(peer)
        self._run_log.record_fault_end(struck)

    async def _corrupt(self, fault: Fault) -> None:
        (peer, *_) = await self._targets_when_healthy(fault)
        self._stop(peer)
        try:
            flipped = wal_files.flip(self._cluster.data(peer), int(fault.amount or 0))
        except wal_files.EmptyWalError as why:
            self._start(peer)
            raise FaultSkipped(str(why)) from why
        where = f"{flipped.path.name} at offset {flipped.offset}"
        struck = self._run_log.record_fault(fault, f"one byte of {self._format_peers([peer])} changed: {where}", [peer])
        try:
            self._cluster.start(peer)
            code = await self._wait_for_exit(peer, STARTUP_FAILURE_TIMEOUT_S)
            if code != EXIT_REFUSED or "damaged" not in self._cluster.log_tail(peer):
                words = f"with {where} changed it ended with {code}: {self._cluster.log_tail(peer)}"
                self._run_log.record_incident(Incident(self._run_log.now(), peer, "damage_is_refused", words))
        finally:
            self._cluster.processes.kill(peer)
            wal_files.restore(flipped)
        self._start(peer)
        self._run_log.record_fault_end(struck)

    def _stop(self, peer: str) -> None:
        self._down.add(peer)
        self._cluster.processes.kill(peer)
        self._run_log.record_event("kill", peer)

    async def _targets_when_healthy(self, fault: Fault) -> list[str]:
        """The peers it strikes, when all are ready. Raises Skipped where that takes too long."""
        try:
            waiting = await self._cluster.wait_until_ready(self._http, self._cluster.peers, READY_TIMEOUT_S)
        except PeerExitedError as ended:
            raise FaultSkipped("a peer had just ended") from ended
        if waiting:
            raise FaultSkipped(f"{', '.join(waiting)} not ready within {READY_TIMEOUT_S:g} s")
        return self._resolve(fault.on, ())

    async def _wait_for_recovery(self, peer: str) -> None:
        try:
            waiting = await self._cluster.wait_until_ready(self._http, (peer,), RECOVERY_TIMEOUT_S)
        except PeerExitedError:
            return  # the guard tells it
        if waiting:
            words = f"not ready {RECOVERY_TIMEOUT_S:g} s after it was started"
            self._run_log.record_incident(Incident(self._run_log.now(), peer, "peers_stay_up", words))

    async def _wait_for_exit(self, peer: str, within_s: float) -> int | None:
        """The exit code; None: it still runs."""
        deadline = asyncio.get_running_loop().time() + within_s
        while asyncio.get_running_loop().time() < deadline:
            if (code := self._cluster.processes.exit_code(peer)) is not None:
                return code
            await asyncio.sleep(POLL_INTERVAL_S)
        return self._cluster.processes.exit_code(peer)

    # --- whom --------------------------------------------------------------------------------------------------------

    def _sides(self, fault: Fault) -> tuple[list[str], list[str]]:
        if fault.on == ("others",):
            others = self._resolve(fault.to, ())
            return self._resolve(("others",), others), others
        ones = self._resolve(fault.on, ())
        return ones, self._resolve(fault.to, ones)

    def _resolve(self, names: Sequence[str], not_these: Sequence[str]) -> list[str]:
        peers = self._cluster.peers
        found: list[str] = []
        for name in names:
            if name == "all":
                found += peers
            elif name == "others":
                found += [peer for peer in peers if peer not in not_these]
            elif name == "leader":
                found.append(self._monitor.leader() or peers[0])
            else:
                found.append(name)
        return sorted(set(found))

    def _format_partition(self, ones: Sequence[str], others: Sequence[str]) -> str:
        """Who still reaches whom. A peer on both sides is cut off from both."""
        both = [peer for peer in ones if peer in others]
        sides = [[peer for peer in side if peer not in both] for side in (ones, others)]
        return " | ".join(self._format_peers(part) for part in (*sides, *([peer] for peer in both)) if part)

    def _format_peers(self, peers: Sequence[str]) -> str:
        leader = self._monitor.leader()
        return ", ".join(f"{peer} (leader)" if peer == leader else peer for peer in peers)
