"""A cluster of one's own, up and watched: what runs that start peers share, whatever clients ask of it.

Law: every process is gone when it is over, whatever ended it; what is not as it should be when all has healed is
evidence, not an error.
"""

import asyncio
import contextlib
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from pathlib import Path

import msgspec

from quorate.netsim.live.checks.evidence import Evidence, Incident, ObservedTask, RecordedRequest, read_effects
from quorate.netsim.live.cluster import convergence
from quorate.netsim.live.cluster.http_client import PeerCredentials, PeerHttpClient
from quorate.netsim.live.cluster.managed import ManagedCluster, PeerExitedError
from quorate.netsim.live.cluster.monitor import ClusterMonitor
from quorate.netsim.live.cluster.processes import PeerProcesses
from quorate.netsim.live.faults import LiveFaultInjector
from quorate.netsim.live.lifecycle import LiveWorkload, run_with_faults
from quorate.netsim.live.network.loopback import ChaosNetwork, LoopbackNetwork
from quorate.netsim.live.network.namespaces import NamespaceNetwork
from quorate.netsim.live.run_log import RunLog
from quorate.netsim.live.workload import DEADLINE_S
from quorate.netsim.scenario.scenario import Fault, peer_names

STARTUP_TIMEOUT_S = 90.0
"""Several interpreters starting at once on a busy machine."""

NETWORKS: dict[str, type[LoopbackNetwork] | type[NamespaceNetwork]] = {
    "proxies": LoopbackNetwork,
    "namespaces": NamespaceNetwork,
}


class LiveRunSettings(msgspec.Struct, frozen=True):
    """means: of `MEANS`. rate: requests a second. keep: where the run's folder stays (must not exist yet); None: it
    goes with the run."""

    peers: int
    network: str
    seconds: float
    seed: int
    rate: float
    keep: Path | None


@contextlib.contextmanager
def prepare_cluster(
    settings: LiveRunSettings, application: str, more: Mapping[str, object]
) -> Iterator[ManagedCluster]:
    """A cluster that nobody has started yet. application: the module it serves. more: sections of its file.

    Raises namespaces.NoNamespaces, OSError.
    """
    peers = peer_names(settings.peers)
    with (
        _create_network(settings.network, peers) as net,
        _run_directory(settings.keep) as folder,
        PeerProcesses(folder) as processes,
    ):
        yield ManagedCluster(folder, peers, application, processes, net, more)


@contextlib.contextmanager
def _create_network(means: str, peers: tuple[str, ...]) -> Iterator[ChaosNetwork]:
    """What it makes of the machine is gone afterwards, even if the loop was torn down half way."""
    net = NETWORKS[means](peers)
    try:
        yield net
    finally:
        if isinstance(net, NamespaceNetwork):
            net.remove()


@contextlib.contextmanager
def _run_directory(keep: Path | None) -> Iterator[Path]:
    if keep is not None:
        keep = keep.absolute()
        keep.mkdir(parents=True)
        yield keep
        return
    folder = Path(tempfile.mkdtemp(prefix="quorate-live-"))
    try:
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)


class LiveHarness:
    """`raised` makes one."""

    def __init__(self, cluster: ManagedCluster, asking: PeerHttpClient, watch: ClusterMonitor, tally: RunLog) -> None:
        self.http = asking
        self._cluster = cluster
        self._monitor = watch
        self._run_log = tally

    async def run_and_heal(self, seconds: float, clients: LiveWorkload, drawn: Sequence[Fault]) -> None:
        """Load beside these faults for so long; then everything heals, and what runs has time to end."""
        faults = LiveFaultInjector(self._cluster, self.http, self._monitor, self._run_log)
        await run_with_faults(seconds, clients, faults.run(drawn))
        self._run_log.report("everything heals")
        await faults.heal()
        self._run_log.record_event("heal", "")
        await asyncio.gather(*(self._wait_for_recovery(peer) for peer in self._cluster.peers))
        await asyncio.sleep(DEADLINE_S)  # what was asked last may come about until its deadline

    async def collect_evidence(self, asked: list[RecordedRequest], key_prefix: str) -> Evidence:
        """As soon as no task of these keys lives any more, or its time is up."""
        await convergence.wait_until_idle(self.http, key_prefix, {})
        final = await convergence.wait_for_same_index(self._monitor, len(self._cluster.peers))
        for peer in self._cluster.peers:
            if "Traceback" in (log := self._cluster.processes.log(peer)):
                self._record_incident(peer, f"its log has a fault of ours: {log[log.index('Traceback') :][:1500]}")
        told = {peer: await self._fetch_tasks(peer, key_prefix) for peer in self._cluster.peers}
        self._run_log.record_event("settled", "")
        return Evidence(
            asked=asked,
            tasks={peer: tasks for peer, tasks in told.items() if tasks is not None},
            effects=read_effects(self._cluster.effects),
            views=self._monitor.samples,
            final=final,
            incidents=self._run_log.incidents,
            struck=self._run_log.injected_counts,
        )

    async def _wait_for_recovery(self, peer: str) -> None:
        try:
            if not await self._cluster.wait_until_ready(self.http, (peer,), STARTUP_TIMEOUT_S):
                return
            words = f"not ready {STARTUP_TIMEOUT_S:g} s after everything had healed: {self._cluster.log_tail(peer)}"
        except PeerExitedError as ended:
            words = f"after everything had healed, {ended}"
        self._record_incident(peer, words)

    async def _fetch_tasks(self, peer: str, key_prefix: str) -> dict[str, ObservedTask] | None:
        """Its tasks; None where it does not tell, which is an incident."""
        try:
            return await convergence.fetch_tasks(self.http, peer, key_prefix, {})
        except convergence.EvidenceUnavailableError as silent:
            self._record_incident(peer, str(silent))
            return None

    def _record_incident(self, peer: str, words: str) -> None:
        self._run_log.record_incident(Incident(self._run_log.now(), peer, "peers_stay_up", words))


@contextlib.asynccontextmanager
async def start_cluster(cluster: ManagedCluster, tally: RunLog) -> AsyncIterator[LiveHarness]:
    """All its peers are up. Raises own.PeerWillNotStart, OSError."""
    try:
        await cluster.open()
        async with PeerHttpClient(cluster.urls, PeerCredentials()) as asking:
            for peer in cluster.peers:
                cluster.start(peer)
            if waiting := await cluster.wait_until_ready(asking, cluster.peers, STARTUP_TIMEOUT_S):
                raise OSError(f"peers {', '.join(waiting)} were not ready within {STARTUP_TIMEOUT_S:g} s")
            tally.start_clock()
            for peer in cluster.peers:
                tally.record_event("start", peer)
            watch = ClusterMonitor(asking, tally.trace, tally.now)
            watching = asyncio.ensure_future(watch.run())
            try:
                yield LiveHarness(cluster, asking, watch, tally)
            finally:
                watching.cancel()
                await asyncio.gather(watching, return_exceptions=True)
    finally:
        await cluster.close()
