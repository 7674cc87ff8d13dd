"""Inject faults into a cluster that the chaos test started itself.

Invariants:
- Each fault reverts itself. If the run ends first, `run_and_heal` reverts it.
- At most one disk is lost at a time, and only while all peers are ready, because durability requires a majority of the
  disks.
- Steps that must be atomic, such as a kill or a wipe, contain no `await`, so cancellation cannot split them.
- An unexpected exit, or a start from corrupt files, is recorded as an incident and never attributed to the fault.
"""

import asyncio
import shutil
from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from quorate.consensus.storage.wal_format import SECTOR
from quorate.netsim.live import wal_files
from quorate.netsim.live.evidence import Evidence, RecordedRequest, StatusSample, read_effects
from quorate.netsim.live.harness import (
    POLL_INTERVAL_S,
    RECOVERY_TIMEOUT_S,
    ClusterNotReadyError,
    FaultSkipped,
    LiveHarness,
    LiveWorkload,
    poll,
)
from quorate.netsim.live.managed import ManagedCluster
from quorate.netsim.live.network.proxy import HOLD, RESET, LinkRule
from quorate.netsim.live.plan import FAMILIES
from quorate.netsim.scenario.scenario import Fault
from quorate.platforms.launcher import remove_attempt_failures

MECHANISMS = "signals, TCP proxies between the peers, RLIMIT_FSIZE and changes to data files"
EXIT_STARTUP_ERROR = 1
EXIT_FATAL = 70
"""EX_SOFTWARE, the exit code of a peer after a fatal disk error."""
READY_TIMEOUT_S = 15.0
EXIT_TIMEOUT_S = 30.0
CONVERGENCE_TIMEOUT_S = 20.0
DISK_ERROR_DELAY_S = 0.5
"""Seconds that a peer may take to log a write that failed just before its disk had space again."""
MAX_RESTARTS = 3
MAX_TRACEBACK_LENGTH = 10_000
MAX_HEADROOM_BYTES = 64 * 1024


class LiveFaultInjector:
    """Injects faults into the Raft group that `harness` observes, and restarts peers that exit unexpectedly."""

    def __init__(self, cluster: ManagedCluster, harness: LiveHarness) -> None:
        self._cluster = cluster
        self._processes = cluster.processes
        self._harness = harness
        self._peers = harness.http.peers
        self._down: set[str] = set()
        """Peers that are expected to be down."""

    async def wait_for_startup(self) -> None:
        """Wait until all peers are ready, or raise `ClusterNotReadyError`."""
        waiting = await self._harness.wait_until_ready(self._peers, RECOVERY_TIMEOUT_S, self._cluster.has_exited)
        for peer in sorted(waiting, key=self._cluster.has_exited, reverse=True):
            raise ClusterNotReadyError(f"the test cluster failed to start: {self._describe_unready(peer)}")

    async def run_and_heal(self, seconds: float, clients: LiveWorkload, plan: Sequence[Sequence[Fault]]) -> None:
        """Run the workload with the sequences of faults, then end all faults and wait for the peers to recover."""
        faults = [self._harness.inject_faults(sequence, self.inject) for sequence in plan]
        await self._harness.run_load(seconds, clients, self._supervise(), *faults)
        self._harness.report("healing all faults")
        await self._cluster.network.apply(self._peers, self._peers)
        self._processes.kill(*self._down)  # A peer with a full disk may be exiting right now.
        for peer in self._peers:
            self._processes.thaw(peer)
            if peer in self._down or self._report_unexpected_exit(peer):
                self._start(peer)
        await self.wait_for_recovery(self._peers)
        await self._harness.wait_for_last_request()

    async def wait_for_recovery(self, peers: Sequence[str]) -> None:
        """Wait until the peers are ready, and record an incident for each that exits or takes too long."""
        for peer in peers:
            if await self._harness.wait_until_ready([peer], RECOVERY_TIMEOUT_S, self._cluster.has_exited):
                self._harness.record_incident(peer, f"after its faults had ended, {self._describe_unready(peer)}")

    async def collect_evidence(self, requests: list[RecordedRequest]) -> Evidence:
        """Collect the harness's evidence, and what only a cluster without other users and with known logs reveals."""
        evidence = await self._harness.collect_evidence(requests)
        final: list[StatusSample] = []

        async def has_converged() -> bool:
            final[:] = await self._harness.sample()
            return len(final) == len(self._peers) and len({sample.applied_index for sample in final}) == 1

        await poll(has_converged, CONVERGENCE_TIMEOUT_S)  # Timers and schedules can still advance the index.
        for peer in self._peers:
            _, marker, rest = remove_attempt_failures(self._processes.read_log(peer)).partition("Traceback")
            if marker:
                traceback = marker + rest[:MAX_TRACEBACK_LENGTH]
                self._harness.record_incident(peer, f"the peer logged an exception: {traceback}")
        effects = [run for run in read_effects(self._cluster.effects) if run.peer in self._peers]
        return replace(evidence, effects=effects, final=final, incidents=self._harness.incidents)

    async def inject(self, fault: Fault) -> None:
        """Inject one fault now, and return when it has ended. May raise `FaultSkipped`."""
        required = self._peers if fault.do in FAMILIES["disk"] else ()
        if unready := await self._harness.wait_until_ready(required, READY_TIMEOUT_S, self._cluster.has_exited):
            raise FaultSkipped(f"it requires a healthy cluster, but these peers are not ready: {', '.join(unready)}")
        on = self._resolve(fault.on, fault.to)
        to = self._resolve(fault.to, fault.on)
        with self._harness.fault(fault, on, to):
            match fault.do:
                case "kill" | "wipe":
                    await self._kill(fault, on)
                case "freeze":
                    await self._freeze(fault, on)
                case "disk_full":
                    await self._fill_disk(fault, on[0])
                case "corrupt_wal":
                    await self._corrupt(fault, on[0])
                case _:
                    await self._disturb_links(fault, on, to)

    def _resolve(self, names: Sequence[str], opposite: Sequence[str]) -> list[str]:
        """Return the peers on one side of a fault. `opposite` names the other side."""
        if "others" in names:
            return sorted(set(self._peers) - set(self._resolve(opposite, ())))
        return sorted((self._harness.leader() or self._peers[0]) if name == "leader" else name for name in names)

    # --- Supervision

    async def _supervise(self) -> None:
        """Report peers that exit unexpectedly and restart each up to `MAX_RESTARTS` times."""
        restarts: Counter[str] = Counter()
        while True:
            for peer in filter(self._report_unexpected_exit, self._peers):
                restarts[peer] += 1
                if restarts[peer] > MAX_RESTARTS:
                    self._down.add(peer)
                else:
                    self._start(peer)
            await asyncio.sleep(POLL_INTERVAL_S)

    def _report_unexpected_exit(self, peer: str) -> bool:
        if peer in self._down or not self._cluster.has_exited(peer):
            return False
        self._harness.record_incident(peer, f"no fault caused it, but {self._describe_unready(peer)}")
        return True

    def _describe_unready(self, peer: str) -> str:
        code = self._processes.exit_code(peer)
        problem = f"was not ready within {RECOVERY_TIMEOUT_S:g} s" if code is None else f"exited with code {code}"
        return f"peer {peer} {problem}: {self._cluster.log_tail(peer)}"

    def _start(self, peer: str) -> None:
        self._cluster.start(peer)
        self._down.discard(peer)
        self._harness.record("start", peer)

    def _stop(self, *peers: str) -> None:
        self._down.update(peers)
        self._processes.kill(*peers)
        for peer in peers:
            self._harness.record("kill", peer)

    async def _wait_for_exit(self, peer: str, timeout_s: float) -> int | None:
        """Wait for the peer to exit and return its exit code, or None on timeout."""

        async def has_exited() -> bool:
            return self._cluster.has_exited(peer)

        await poll(has_exited, timeout_s)
        return self._processes.exit_code(peer)

    # --- Faults

    async def _kill(self, fault: Fault, peers: list[str]) -> None:
        self._stop(*peers)
        if fault.do == "wipe":
            shutil.rmtree(self._cluster.data(peers[0]))
            self._harness.record("wipe", peers[0])
        await asyncio.sleep(fault.for_s or 0.0)
        for peer in peers:
            self._start(peer)
        if fault.do == "wipe":
            await self.wait_for_recovery(peers)

    async def _freeze(self, fault: Fault, peers: list[str]) -> None:
        for peer in peers:
            self._processes.freeze(peer)
            self._harness.record("freeze", peer)
        await asyncio.sleep(fault.for_s or 0.0)
        for peer in peers:
            self._processes.thaw(peer)
            self._harness.record("thaw", peer)

    async def _disturb_links(self, fault: Fault, on: list[str], to: list[str]) -> None:
        network = self._cluster.network
        match fault.do:
            case "one_way":
                await network.hold_one_way(on, to)
            case "slow_link":
                await network.apply(on, to, LinkRule(delay_s=float(fault.amount or 0)))
            case "bandwidth_limit":
                await network.apply(on, to, LinkRule(bytes_per_s=float(fault.amount or 0)))
            case _:
                await network.apply(on, to, RESET if fault.do == "drop" or fault.amount == "reset" else HOLD)
        await asyncio.sleep(fault.for_s or 0.0)
        await network.apply(on, to)  # Network faults never overlap.

    async def _fill_disk(self, fault: Fault, peer: str) -> None:
        size_bytes = wal_files.written_bytes(self._cluster.data(peer)) + int(fault.amount or 0) % MAX_HEADROOM_BYTES
        log_length = len(self._processes.read_log(peer))
        self._down.add(peer)
        self._cluster.limit_file_size(peer, size_bytes // SECTOR * SECTOR)  # Disks fill up in whole sectors.
        await self._wait_for_exit(peer, fault.for_s or 0.0)
        self._cluster.limit_file_size(peer, None)
        code = await self._wait_for_exit(peer, DISK_ERROR_DELAY_S)
        if code is None and "disk_failed" in self._processes.read_log(peer)[log_length:]:
            code = await self._wait_for_exit(peer, EXIT_TIMEOUT_S)  # The peer is still stopping its workers.
        if code is None:
            self._down.discard(peer)
            return
        if code != EXIT_FATAL:
            message = f"expected exit code {EXIT_FATAL} on a full disk, but {self._describe_unready(peer)}"
            self._harness.record_incident(peer, message)
        self._harness.record("kill", peer, reason="disk full")
        self._start(peer)

    async def _corrupt(self, fault: Fault, peer: str) -> None:
        self._stop(peer)
        with wal_files.corrupted(self._cluster.data(peer), int(fault.amount or 0)) as (path, offset):
            try:
                self._cluster.start(peer)
                code = await self._wait_for_exit(peer, EXIT_TIMEOUT_S)
            finally:
                self._processes.kill(peer)
        tail = self._cluster.log_tail(peer)
        if code != EXIT_STARTUP_ERROR or path.name not in tail:
            message = f"the peer did not report the corruption in {path.name} at offset {offset} (exit code {code})"
            self._harness.record_incident(peer, f"{message}: {tail}", "corruption_prevents_startup")
        self._start(peer)
