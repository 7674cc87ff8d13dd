"""Start and monitor the cluster of a chaos test, end its faults, and collect its final state.

Invariants: all peer processes are stopped, no matter how the test ends. If a peer is still unhealthy after all faults
have ended, the harness raises no exception and records the problem for the checks to report.
"""

import asyncio
import contextlib
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from pathlib import Path

import msgspec

from quorate.netsim.live.evidence import Evidence, Incident, ObservedTask, RecordedRequest, read_effects
from quorate.netsim.live.faults import LiveFaultInjector
from quorate.netsim.live.http_client import PeerCredentials, PeerHttpClient
from quorate.netsim.live.lifecycle import LiveWorkload, run_with_faults
from quorate.netsim.live.managed import ManagedCluster, PeerExitedError
from quorate.netsim.live.monitor import (
    ClusterMonitor,
    EvidenceUnavailableError,
    fetch_tasks,
    wait_for_same_index,
    wait_until_idle,
)
from quorate.netsim.live.network.links import LoopbackNetwork
from quorate.netsim.live.run_log import RunLog
from quorate.netsim.live.workload import DEADLINE_S
from quorate.netsim.scenario.scenario import Fault, peer_names
from quorate.platforms.launcher import ProcessLauncher, remove_attempt_failures

STARTUP_TIMEOUT_S = 90.0
"""Seconds to wait for the peers to become ready. It allows for several processes starting at once on a busy host."""


class LiveRunSettings(msgspec.Struct, frozen=True):
    """Settings of a live run.

    Attributes:
        peers: Number of peers in each shard.
        rate: Requests per second.
        keep: A new directory in which to keep the run's files. If None, a temporary directory is used.
    """

    peers: int
    seconds: float
    seed: int
    rate: float
    keep: Path | None
    shards: int = 1


@contextlib.contextmanager
def prepare_cluster(
    settings: LiveRunSettings, application: str, extra_config: Mapping[str, object]
) -> Iterator[ManagedCluster]:
    """Yield a cluster that is not started yet, and clean it up afterwards.

    `application` is the handler module, and `extra_config` is merged into each cluster file.
    """
    shards = {"": peer_names(settings.peers)}
    if settings.shards > 1:
        shards = {f"shard-{n}": tuple(f"{peer}{n}" for peer in shards[""]) for n in range(1, settings.shards + 1)}
    network = LoopbackNetwork(tuple(peer for peers in shards.values() for peer in peers))
    with _run_directory(settings.keep) as directory, ProcessLauncher(directory) as processes:
        yield ManagedCluster(directory, shards, application, processes, network, extra_config)


@contextlib.contextmanager
def _run_directory(keep: Path | None) -> Iterator[Path]:
    if keep is not None:
        keep = keep.absolute()
        keep.mkdir(parents=True)
        yield keep
        return
    directory = Path(tempfile.mkdtemp(prefix="quorate-live-"))
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)


class LiveHarness:
    """Controls one Raft group of a running cluster. Created by `start_cluster`. `http` addresses the group's peers."""

    def __init__(self, cluster: ManagedCluster, http: PeerHttpClient, monitor: ClusterMonitor, run_log: RunLog) -> None:
        self.http = http
        self.peers = http.peers
        self._faults = LiveFaultInjector(cluster, http, monitor, run_log)
        self._cluster = cluster
        self._monitor = monitor
        self._run_log = run_log

    async def run_and_heal(self, seconds: float, clients: LiveWorkload, schedule: Sequence[Fault]) -> None:
        """Run the workload with the scheduled faults, then heal the cluster and wait for it to recover."""
        await run_with_faults(seconds, clients, self._faults.run(schedule))
        self._run_log.report(
            "healing all faults" + (f" of {', '.join(self.peers)}" if len(self._cluster.shards) > 1 else "")
        )
        await self._faults.heal()
        self._run_log.record_event("heal", "")
        await asyncio.gather(*(self._wait_for_recovery(peer) for peer in self.peers))
        await asyncio.sleep(DEADLINE_S)  # The last request can still take effect until its deadline.

    async def inject_and_recover(self, fault: Fault) -> None:
        """Inject one fault now, and wait until it has ended and all peers are ready again."""
        await self._faults.inject(fault)
        await asyncio.gather(*(self._wait_for_recovery(peer) for peer in self.peers))

    async def collect_evidence(self, requests: list[RecordedRequest], key_prefix: str) -> Evidence:
        """Wait for the submitted tasks to finish, up to a timeout, and collect the data that the checks examine."""
        await wait_until_idle(self.http, key_prefix, {})
        final = await wait_for_same_index(self._monitor, len(self.peers))
        for peer in self.peers:
            if "Traceback" in (log := remove_attempt_failures(self._cluster.processes.read_log(peer))):
                self._record_incident(peer, f"the peer logged an exception: {log[log.index('Traceback') :][:1500]}")
        reported = {peer: await self._fetch_tasks(peer, key_prefix) for peer in self.peers}
        self._run_log.record_event("settled", "")
        return Evidence(
            requests=requests,
            tasks={peer: tasks for peer, tasks in reported.items() if tasks is not None},
            effects=[run for run in read_effects(self._cluster.effects) if run.peer in self.peers],
            samples=self._monitor.samples,
            final=final,
            incidents=[incident for incident in self._run_log.incidents if incident.peer in self.peers],
            fault_counts=self._run_log.count_faults(self.peers),
        )

    async def _wait_for_recovery(self, peer: str) -> None:
        try:
            if not await self._cluster.wait_until_ready(self.http, (peer,), STARTUP_TIMEOUT_S):
                return
            message = (
                f"the peer is still not ready {STARTUP_TIMEOUT_S:g} s after all faults were healed: "
                f"{self._cluster.log_tail(peer)}"
            )
        except PeerExitedError as error:
            message = f"after all faults were healed, {error}"
        self._record_incident(peer, message)

    async def _fetch_tasks(self, peer: str, key_prefix: str) -> dict[str, ObservedTask] | None:
        """Fetch the peer's tasks. On failure, record an incident and return None."""
        try:
            return await fetch_tasks(self.http, peer, key_prefix, {})
        except EvidenceUnavailableError as error:
            self._record_incident(peer, str(error))
            return None

    def _record_incident(self, peer: str, message: str) -> None:
        self._run_log.record_incident(Incident(self._run_log.now(), peer, "peers_stay_up", message))


@contextlib.asynccontextmanager
async def start_cluster(cluster: ManagedCluster, run_log: RunLog) -> AsyncIterator[dict[str, LiveHarness]]:
    """Start all peers and, once they are ready, yield a harness for each shard.

    May raise `PeerExitedError` or `OSError`.
    """
    try:
        await cluster.open()
        async with PeerHttpClient(cluster.urls, PeerCredentials()) as http:
            for peer in cluster.peers:
                cluster.start(peer)
            if waiting := await cluster.wait_until_ready(http, cluster.peers, STARTUP_TIMEOUT_S):
                raise OSError(
                    f"the test cluster failed to start: peers {', '.join(waiting)} were not ready within "
                    f"{STARTUP_TIMEOUT_S:g} s"
                )
        run_log.start_clock()
        for peer in cluster.peers:
            run_log.record_event("start", peer)
        async with contextlib.AsyncExitStack() as stack:
            yield {
                shard: await stack.enter_async_context(_monitor_shard(cluster, shard, run_log))
                for shard in cluster.shards
            }
    finally:
        await cluster.close()


@contextlib.asynccontextmanager
async def _monitor_shard(cluster: ManagedCluster, shard: str, run_log: RunLog) -> AsyncIterator[LiveHarness]:
    urls = {peer: cluster.urls[peer] for peer in cluster.shards[shard]}
    # The header restricts task listings to this shard, so that a task in the wrong shard is detected.
    async with PeerHttpClient(urls, PeerCredentials(headers={"Quorate-Shard": shard} if shard else {})) as http:
        monitor = ClusterMonitor(http, run_log.trace, run_log.now)
        monitor_task = asyncio.ensure_future(monitor.run())
        try:
            yield LiveHarness(cluster, http, monitor, run_log)
        finally:
            monitor_task.cancel()
            await asyncio.gather(monitor_task, return_exceptions=True)
