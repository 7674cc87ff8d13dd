"""A drill: load and a few careful faults on a running cluster that somebody else keeps, if its file allows it.

Laws
- Nothing is started, nothing is written but tasks of the namespace `drill`, no file and no address is touched.
- One peer at a time, only while all are ready, and the next only when all are ready again; else the drill ends there.
- Only peers whose process is on this machine and may be signalled: frozen, and killed only if the file says that
  whatever runs them starts them again.
"""

import asyncio
import random
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from quorate.netsim.live.checks.evidence import Evidence, Incident
from quorate.netsim.live.cluster import convergence, external
from quorate.netsim.live.cluster.http_client import PeerCredentials, PeerHttpClient
from quorate.netsim.live.cluster.monitor import ClusterMonitor
from quorate.netsim.live.lifecycle import (
    LiveRunResult,
    Reporter,
    build_result,
    run_common_checks,
    run_interruptibly,
    run_with_faults,
)
from quorate.netsim.live.run_log import RunLog
from quorate.netsim.live.workload import DEADLINE_S, TaskWorkload
from quorate.netsim.scenario.scenario import Fault

FAMILIES = ("freeze", "kill")
NAMESPACE = "drill"
CLIENTS = 4
PRIORITY = -100
"""Whatever else the cluster has to do goes first."""
FAULT_GAP_S = (2.0, 5.0)
FROZEN_S = (0.5, 6.0)
RECOVERY_TIMEOUT_S = 60.0
POLL_INTERVAL_S = 0.25
MIN_PEERS = 3
"""With fewer, one peer that is away stops the cluster."""


class DrillPeer(msgspec.Struct, frozen=True):
    id: str
    url: str
    data: Path


class DrillSettings(msgspec.Struct, frozen=True, kw_only=True):
    """families: of `FAMILIES`. The cluster's file has been looked at: it allows drills, and `kill` is only among the
    families if it says that ended peers are started again."""

    cluster: str
    peers: tuple[DrillPeer, ...]
    credentials: PeerCredentials
    seconds: float
    families: tuple[str, ...]
    seed: int
    rate: float


class DrillPreconditionError(Exception):
    """The cluster is not in a state, or not the one, to be drilled. Nothing was done to it."""


def drill(settings: DrillSettings, say: Reporter) -> LiveRunResult:
    """Raises CannotDrill, settle.CannotTell, KeyboardInterrupt."""
    if len(settings.peers) < MIN_PEERS:
        count = len(settings.peers)
        raise DrillPreconditionError(f"the cluster has {count} peers; with fewer than {MIN_PEERS}, any fault stops it")
    return run_interruptibly(_drill(settings, RunLog(say)))


async def _drill(settings: DrillSettings, tally: RunLog) -> LiveRunResult:
    peers = tuple(peer.id for peer in settings.peers)
    async with PeerHttpClient({peer.id: peer.url for peer in settings.peers}, settings.credentials) as asking:
        await _verify_cluster(asking, settings)
        here = _find_local_peers(settings.peers, tally)
        tally.start_clock()
        for peer in peers:
            tally.record_event("start", peer)
        tally.report(f"drilling {settings.cluster} for {settings.seconds:g} s, seed {settings.seed}")
        watch = ClusterMonitor(asking, tally.trace, tally.now)
        prefix = f"drill-{time.time_ns():x}-"
        clients = TaskWorkload(asking, settings.seed, CLIENTS, settings.rate, prefix, generate_task)
        faults = _DrillInjector(asking, watch, tally, here)
        watching = asyncio.ensure_future(watch.run())
        try:
            drawn = plan(settings.seed, sorted(here), settings.seconds, settings.families)
            await run_with_faults(settings.seconds, clients, faults.run(drawn))
            tally.record_event("heal", "")
            evidence = await _collect_evidence(asking, watch, tally, clients.requests, prefix)
        finally:
            watching.cancel()
            await asyncio.gather(watching, return_exceptions=True)
        return build_result(
            settings.seed,
            peers,
            _describe_mechanisms(here),
            settings.families,
            evidence,
            run_common_checks(evidence),
            tally,
        )


async def _verify_cluster(asking: PeerHttpClient, settings: DrillSettings) -> None:
    for peer in asking.peers:
        answer = await asking.request(peer, "GET", "/v1/cluster", timeout_s=5.0)
        if answer.status != 200 or not isinstance(answer.body, dict):
            raise DrillPreconditionError(f"peer {peer} was asked how it stands and answered {answer.error_text}")
        said = (answer.body.get("cluster"), answer.body.get("peer"))
        if said != (settings.cluster, peer):
            raise DrillPreconditionError(f"at the address of peer {peer} answers peer {said[1]} of cluster {said[0]}")
        if not answer.body.get("ready"):
            raise DrillPreconditionError(f"peer {peer} is not ready; a drill begins with a cluster that is well")


def _find_local_peers(peers: Sequence[DrillPeer], tally: RunLog) -> dict[str, Path]:
    here: dict[str, Path] = {}
    for peer in peers:
        try:
            external.find_peer_pid(peer.data)
        except external.PeerNotLocalError as why:
            tally.report(f"nothing will be done to {peer.id}: {why}")
        else:
            here[peer.id] = peer.data
    return here


def _describe_mechanisms(here: Mapping[str, Path]) -> str:
    return f"signals to {', '.join(here)}" if here else "load only: no peer of this cluster runs on this machine"


def plan(seed: int, peers: Sequence[str], seconds: float, families: Sequence[str]) -> tuple[Fault, ...]:
    """The faults of a drill in order of time; none without a peer to do something to."""
    chance = random.Random(f"drill {seed}")
    drawn: list[Fault] = []
    at = 0.0
    while peers and families:
        at += chance.uniform(*FAULT_GAP_S)
        for_s = round(chance.uniform(*FROZEN_S), 3)
        if at + for_s > seconds:
            break
        do = chance.choice(list(families))
        drawn.append(Fault(at=round(at, 3), do=do, on=(chance.choice([*peers, "leader"]),), for_s=for_s))
        at += for_s
    return tuple(drawn)


def generate_task(chance: random.Random, key: str) -> dict[str, Any]:
    """A task that every peer can run and that does nothing to anybody."""
    return {
        "handler": "builtin.sleep",
        "args": {"seconds": round(chance.uniform(0.0, 0.5), 3)},
        "namespace": NAMESPACE,
        "priority": PRIORITY,
        "labels": {"of": key},
    }


class _DrillInjector:
    def __init__(self, asking: PeerHttpClient, watch: ClusterMonitor, tally: RunLog, here: Mapping[str, Path]) -> None:
        self._http = asking
        self._monitor = watch
        self._run_log = tally
        self._local_peers = here

    async def run(self, plan: Sequence[Fault]) -> None:
        for fault in plan:
            await asyncio.sleep(max(0.0, fault.at - self._run_log.now()))
            peer = self._monitor.leader() if fault.on == ("leader",) else fault.on[0]
            if peer not in self._local_peers:
                self._run_log.record_skip(fault.do, "the leader is not on this machine")
                continue
            if away := await self._not_ready():
                self._run_log.record_skip(fault.do, f"{', '.join(away)} not ready")
                continue
            try:
                await (self._freeze if fault.do == "freeze" else self._kill)(fault, str(peer))
            except external.PeerNotLocalError as why:
                self._run_log.record_skip(fault.do, str(why))
                continue
            if not await self._wait_until_ready():
                return

    async def _freeze(self, fault: Fault, peer: str) -> None:
        for_s = fault.for_s or 0.0
        frozen = external.FrozenPeer(self._local_peers[peer], for_s)
        with frozen:
            struck = self._run_log.record_fault(fault, f"{peer} frozen for {for_s:.1f} s", [peer])
            self._run_log.record_event("freeze", peer)
            await asyncio.sleep(for_s)
        self._run_log.record_event("thaw", peer)
        self._run_log.record_fault_end(struck)

    async def _kill(self, fault: Fault, peer: str) -> None:
        pid = external.kill(self._local_peers[peer])
        self._run_log.record_event("kill", peer)
        struck = self._run_log.record_fault(fault, f"kill -9 of {peer} (process {pid})", [peer])
        await asyncio.sleep(1.0)
        if await self._wait_until_ready():
            self._run_log.record_event("start", peer)
        self._run_log.record_fault_end(struck)

    async def _wait_until_ready(self) -> bool:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + RECOVERY_TIMEOUT_S
        away = await self._not_ready()
        while away and loop.time() < deadline:
            await asyncio.sleep(POLL_INTERVAL_S)
            away = await self._not_ready()
        for peer in away:
            words = f"not ready {RECOVERY_TIMEOUT_S:g} s after its fault was over; no more faults"
            self._run_log.record_incident(Incident(self._run_log.now(), peer, "peers_stay_up", words))
        return not away

    async def _not_ready(self) -> list[str]:
        peers = self._http.peers
        answers = await asyncio.gather(*(self._http.request(peer, "GET", "/readyz", timeout_s=2.0) for peer in peers))
        return [peer for peer, answer in zip(peers, answers, strict=True) if answer.status != 200]


async def _collect_evidence(
    asking: PeerHttpClient, watch: ClusterMonitor, tally: RunLog, asked: list[Any], prefix: str
) -> Evidence:
    ours = {"namespace": NAMESPACE}
    await asyncio.sleep(DEADLINE_S)  # what was asked last may come about until its deadline
    await convergence.wait_until_idle(asking, prefix, ours)
    await watch.poll_all()
    tasks = {peer: await convergence.fetch_tasks(asking, peer, prefix, ours) for peer in asking.peers}
    tally.record_event("settled", "")
    return Evidence(
        asked=asked, tasks=tasks, views=watch.samples, incidents=tally.incidents, struck=tally.injected_counts
    )
