"""Run a drill, which is a cautious fault injection test on an existing cluster under light load.

The cluster's configuration file must explicitly allow drills.

Invariants:
- A drill starts no peers, changes no files or addresses, and writes only tasks in the `drill` namespace.
- It targets one peer at a time, and only while all peers are ready. If a peer does not recover, no more faults are
  injected.
- It signals only local processes. It kills a peer only if the cluster file declares that a supervisor restarts it.
- A peer's process is the one that holds the lock on its data directory. It is looked up again for every fault.
- A watchdog process resumes a frozen peer even if this program is killed.
"""

import asyncio
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from quorate.netsim.live.checks import run_common_checks
from quorate.netsim.live.evidence import Evidence, Incident
from quorate.netsim.live.http_client import PeerCredentials, PeerHttpClient
from quorate.netsim.live.lifecycle import LiveRunResult, Reporter, build_result, run_interruptibly, run_with_faults
from quorate.netsim.live.monitor import ClusterMonitor, fetch_tasks, wait_until_idle
from quorate.netsim.live.run_log import RunLog
from quorate.netsim.live.workload import DEADLINE_S, TaskWorkload
from quorate.netsim.scenario.scenario import Fault

LOCK_NAME = "lock"
"""Name of the lock file in a peer's data directory."""
LOCKS = Path("/proc/locks")
THAW_GRACE_S = 2.0
"""Seconds after the planned end of a freeze at which the watchdog process resumes the peer, if this program died."""
_THAW = "import os, signal, sys, time; time.sleep(float(sys.argv[2])); os.kill(int(sys.argv[1]), signal.SIGCONT)"


class PeerNotLocalError(Exception):
    """The peer's process is not on this host, or this user may not signal it."""


def find_peer_pid(data: Path, locks: Path = LOCKS) -> int:
    """Return the PID of the process that has locked the data directory.

    Raises `PeerNotLocalError` if there is none.
    """
    try:
        stat = (data / LOCK_NAME).stat()
        lines = locks.read_text("ascii").splitlines()
    except OSError as error:
        raise PeerNotLocalError(f"{error.filename}: {error.strerror}") from error
    file_id = f"{os.major(stat.st_dev):02x}:{os.minor(stat.st_dev):02x}:{stat.st_ino}"
    holders = [fields[4] for line in lines if (fields := line.split())[1:2] == ["FLOCK"] and fields[5] == file_id]
    if len(holders) != 1 or int(holders[0]) <= 1:
        raise PeerNotLocalError(
            f"cannot find the peer's process: no process on this host has locked the data directory {data}"
        )
    pid = int(holders[0])
    try:
        os.kill(pid, 0)
    except PermissionError as error:
        raise PeerNotLocalError(
            f"cannot signal the peer that uses the data directory {data}: its process {pid} belongs to another user"
        ) from error
    except ProcessLookupError as error:
        raise PeerNotLocalError(
            f"cannot signal the peer that used the data directory {data}: its process {pid} has exited"
        ) from error
    return pid


class FrozenPeer:
    """A context manager that keeps a peer stopped with SIGSTOP."""

    def __init__(self, data: Path, for_s: float) -> None:
        """Find the peer's process, and start a watchdog process that resumes the peer if this program dies.

        Raises `PeerNotLocalError` if the peer is not a local process that this user may signal.
        """
        self.pid = find_peer_pid(data)
        self._watchdog = subprocess.Popen(
            [sys.executable, "-c", _THAW, str(self.pid), str(for_s + THAW_GRACE_S)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,  # The watchdog must survive signals to this process group.
        )

    def __enter__(self) -> None:
        os.kill(self.pid, signal.SIGSTOP)

    def __exit__(self, *_: object) -> None:
        try:
            os.kill(self.pid, signal.SIGCONT)
        except ProcessLookupError:
            pass  # The peer was killed in the meantime.
        finally:
            self._watchdog.kill()
            self._watchdog.wait()


def kill_peer(data: Path) -> int:
    """Send SIGKILL to the peer and return its PID. May raise `PeerNotLocalError`."""
    pid = find_peer_pid(data)
    os.kill(pid, signal.SIGKILL)
    return pid


FAMILIES = ("freeze", "kill")
NAMESPACE = "drill"
CLIENTS = 4
PRIORITY = -100
"""The lowest priority, so that the cluster's real work runs first."""
FAULT_GAP_S = (2.0, 5.0)
FROZEN_S = (0.5, 6.0)
RECOVERY_TIMEOUT_S = 60.0
POLL_INTERVAL_S = 0.25
MIN_PEERS = 3
"""The minimum cluster size for a drill. With fewer peers, stopping one peer would break the quorum."""


class DrillPeer(msgspec.Struct, frozen=True):
    id: str
    url: str
    data: Path


class DrillSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of a drill, which is a cautious fault injection test on an existing cluster.

    `families` selects the types of fault from `FAMILIES`. The caller must check that the cluster file allows drills
    and, for `kill`, that peers are restarted automatically.
    """

    cluster: str
    peers: tuple[DrillPeer, ...]
    credentials: PeerCredentials
    seconds: float
    families: tuple[str, ...]
    seed: int
    rate: float


class DrillPreconditionError(Exception):
    """The cluster is too small, is unhealthy or is not the expected one. No fault was injected."""


def drill(settings: DrillSettings, report: Reporter) -> LiveRunResult:
    """Inject faults into an existing cluster under light load (a drill), and check Quorate's guarantees.

    Raises:
        DrillPreconditionError: The cluster cannot be drilled safely.
        EvidenceUnavailableError: A peer did not list its tasks afterwards.
        KeyboardInterrupt: The drill was interrupted.
    """
    if len(settings.peers) < MIN_PEERS:
        count = len(settings.peers)
        raise DrillPreconditionError(
            f"the cluster has {count} peers; a drill needs at least {MIN_PEERS} to keep a quorum while it "
            "stops one peer"
        )
    return run_interruptibly(_drill(settings, RunLog(report)))


async def _drill(settings: DrillSettings, run_log: RunLog) -> LiveRunResult:
    peers = tuple(peer.id for peer in settings.peers)
    async with PeerHttpClient({peer.id: peer.url for peer in settings.peers}, settings.credentials) as http:
        await _verify_cluster(http, settings)
        local_peers = _find_local_peers(settings.peers, run_log)
        run_log.start_clock()
        for peer in peers:
            run_log.record_event("start", peer)
        run_log.report(f"drilling {settings.cluster} for {settings.seconds:g} s, seed {settings.seed}")
        monitor = ClusterMonitor(http, run_log.trace, run_log.now)
        prefix = f"drill-{time.time_ns():x}-"
        clients = TaskWorkload(http, settings.seed, CLIENTS, settings.rate, prefix, generate_task)
        faults = _DrillInjector(http, monitor, run_log, local_peers)
        monitor_task = asyncio.ensure_future(monitor.run())
        try:
            schedule = plan(settings.seed, sorted(local_peers), settings.seconds, settings.families)
            await run_with_faults(settings.seconds, clients, faults.run(schedule))
            run_log.record_event("heal", "")
            evidence = await _collect_evidence(http, monitor, run_log, clients.requests, prefix)
        finally:
            monitor_task.cancel()
            await asyncio.gather(monitor_task, return_exceptions=True)
        return build_result(
            settings.seed,
            peers,
            _describe_mechanisms(local_peers),
            settings.families,
            evidence,
            run_common_checks(evidence),
            run_log,
        )


async def _verify_cluster(http: PeerHttpClient, settings: DrillSettings) -> None:
    for peer in http.peers:
        response = await http.request(peer, "GET", "/v1/cluster?local", timeout_s=5.0)
        if response.status != 200 or not isinstance(response.body, dict):
            raise DrillPreconditionError(f"cannot get the status of peer {peer}: {response.error_text}")
        identity = (response.body.get("cluster"), response.body.get("peer"))
        if identity != (settings.cluster, peer):
            raise DrillPreconditionError(
                f"the address of peer {peer} belongs to peer {identity[1]} of cluster {identity[0]}; "
                "check the addresses in the cluster file"
            )
        if not response.body.get("ready"):
            raise DrillPreconditionError(
                f"peer {peer} is not ready; a drill injects faults only into a healthy cluster, so retry when "
                "all peers are ready"
            )


def _find_local_peers(peers: Sequence[DrillPeer], run_log: RunLog) -> dict[str, Path]:
    local_peers: dict[str, Path] = {}
    for peer in peers:
        try:
            find_peer_pid(peer.data)
        except PeerNotLocalError as reason:
            run_log.report(f"no faults will be injected into {peer.id}: {reason}")
        else:
            local_peers[peer.id] = peer.data
    return local_peers


def _describe_mechanisms(local_peers: Mapping[str, Path]) -> str:
    return (
        f"signals to {', '.join(local_peers)}"
        if local_peers
        else "load only: no peer of this cluster runs on this machine"
    )


def plan(seed: int, peers: Sequence[str], seconds: float, families: Sequence[str]) -> tuple[Fault, ...]:
    """Generate the faults to inject, in time order. Returns no faults if `peers` is empty."""
    rng = random.Random(f"drill {seed}")
    schedule: list[Fault] = []
    at = 0.0
    while peers and families:
        at += rng.uniform(*FAULT_GAP_S)
        for_s = round(rng.uniform(*FROZEN_S), 3)
        if at + for_s > seconds:
            break
        kind = rng.choice(list(families))
        schedule.append(Fault(at=round(at, 3), do=kind, on=(rng.choice([*peers, "leader"]),), for_s=for_s))
        at += for_s
    return tuple(schedule)


def generate_task(rng: random.Random, key: str) -> dict[str, Any]:
    """Generate a task that has no side effects and can run on every peer."""
    return {
        "handler": "builtin.sleep",
        "args": {"seconds": round(rng.uniform(0.0, 0.5), 3)},
        "namespace": NAMESPACE,
        "priority": PRIORITY,
        "labels": {"of": key},
    }


class _DrillInjector:
    def __init__(
        self, http: PeerHttpClient, monitor: ClusterMonitor, run_log: RunLog, local_peers: Mapping[str, Path]
    ) -> None:
        self._http = http
        self._monitor = monitor
        self._run_log = run_log
        self._local_peers = local_peers

    async def run(self, plan: Sequence[Fault]) -> None:
        for fault in plan:
            await asyncio.sleep(max(0.0, fault.at - self._run_log.now()))
            peer = self._monitor.leader() if fault.on == ("leader",) else fault.on[0]
            if peer not in self._local_peers:
                self._run_log.record_skip(fault.do, "the leader is not on this machine")
                continue
            if unready := await self._not_ready():
                self._run_log.record_skip(fault.do, f"these peers are not ready: {', '.join(unready)}")
                continue
            try:
                await (self._freeze if fault.do == "freeze" else self._kill)(fault, str(peer))
            except PeerNotLocalError as reason:
                self._run_log.record_skip(fault.do, str(reason))
                continue
            if not await self._wait_until_ready():
                return

    async def _freeze(self, fault: Fault, peer: str) -> None:
        for_s = fault.for_s or 0.0
        frozen = FrozenPeer(self._local_peers[peer], for_s)
        with frozen:
            fault_fields = self._run_log.record_fault(fault, f"{peer} frozen for {for_s:.1f} s", [peer])
            self._run_log.record_event("freeze", peer)
            await asyncio.sleep(for_s)
        self._run_log.record_event("thaw", peer)
        self._run_log.record_fault_end(fault_fields)

    async def _kill(self, fault: Fault, peer: str) -> None:
        pid = kill_peer(self._local_peers[peer])
        self._run_log.record_event("kill", peer)
        fault_fields = self._run_log.record_fault(fault, f"kill -9 of {peer} (process {pid})", [peer])
        await asyncio.sleep(1.0)
        if await self._wait_until_ready():
            self._run_log.record_event("start", peer)
        self._run_log.record_fault_end(fault_fields)

    async def _wait_until_ready(self) -> bool:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + RECOVERY_TIMEOUT_S
        unready = await self._not_ready()
        while unready and loop.time() < deadline:
            await asyncio.sleep(POLL_INTERVAL_S)
            unready = await self._not_ready()
        for peer in unready:
            message = (
                f"the peer is still not ready {RECOVERY_TIMEOUT_S:g} s after the fault ended; no more faults "
                "will be injected"
            )
            self._run_log.record_incident(Incident(self._run_log.now(), peer, "peers_stay_up", message))
        return not unready

    async def _not_ready(self) -> list[str]:
        peers = self._http.peers
        responses = await asyncio.gather(*(self._http.request(peer, "GET", "/readyz", timeout_s=2.0) for peer in peers))
        return [peer for peer, response in zip(peers, responses, strict=True) if response.status != 200]


async def _collect_evidence(
    http: PeerHttpClient, monitor: ClusterMonitor, run_log: RunLog, requests: list[Any], prefix: str
) -> Evidence:
    task_filter = {"namespace": NAMESPACE}
    await asyncio.sleep(DEADLINE_S)  # The last request can still take effect until its deadline.
    await wait_until_idle(http, prefix, task_filter)
    await monitor.poll_all()
    tasks = {peer: await fetch_tasks(http, peer, prefix, task_filter) for peer in http.peers}
    run_log.record_event("settled", "")
    return Evidence(
        requests=requests,
        tasks=tasks,
        samples=monitor.samples,
        incidents=run_log.incidents,
        fault_counts=run_log.injected_counts,
    )
