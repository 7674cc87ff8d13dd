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
import contextlib
import os
import random
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from quorate.netsim.live.checks import run_checks
from quorate.netsim.live.harness import (
    RECOVERY_TIMEOUT_S,
    ClusterNotReadyError,
    FaultSkipped,
    LiveHarness,
    LiveRunResult,
    LiveRunSettings,
)
from quorate.netsim.live.http_client import PeerHttpClient
from quorate.netsim.live.workload import TaskWorkload
from quorate.netsim.scenario.scenario import Fault

LOCK_NAME = "lock"
"""Name of the lock file in a peer's data directory."""
_LOCK_OWNER = re.compile(r"^lock:.* FLOCK +ADVISORY +WRITE +(\d+) ", re.MULTILINE)
THAW_GRACE_S = 2.0
"""Seconds after the planned end of a freeze at which the watchdog process resumes the peer, if this program died."""
_THAW = "import os, signal, sys, time; time.sleep(float(sys.argv[2])); os.kill(int(sys.argv[1]), signal.SIGCONT)"


class PeerNotLocalError(FaultSkipped):
    """The peer's process is not on this host, or this user may not signal it."""


def _list_lock_holders(path: Path) -> Iterator[int]:
    """Yield the owner of each lock on a file, as its open descriptors report it.

    `/proc/locks` is no alternative, because a reader can miss an entry while other processes release their locks.
    """
    for process in Path("/proc").glob("[0-9]*"):
        try:
            descriptors = list((process / "fd").iterdir())
        except OSError:
            continue  # The process has exited, or belongs to another user.
        for descriptor in descriptors:
            with contextlib.suppress(OSError):
                if descriptor.readlink() == path:
                    details = (process / "fdinfo" / descriptor.name).read_text("ascii")
                    yield from map(int, _LOCK_OWNER.findall(details))


def find_peer_pid(data: Path) -> int:
    """Return the PID of the process that has locked the data directory.

    Raises `PeerNotLocalError` if there is none.
    """
    try:
        holders = set(_list_lock_holders((data / LOCK_NAME).resolve(strict=True)))
    except OSError as error:
        raise PeerNotLocalError(f"{error.filename}: {error.strerror}") from error
    if len(holders) != 1 or min(holders) <= 1:
        raise PeerNotLocalError(f"no process of this user on this host has locked the data directory {data}")
    (pid,) = holders
    try:
        os.kill(pid, 0)
    except OSError as error:
        raise PeerNotLocalError(f"cannot signal process {pid}, which has locked {data}: {error.strerror}") from error
    return pid


@contextlib.contextmanager
def frozen(pid: int, for_s: float) -> Iterator[None]:
    """Keep a process stopped with SIGSTOP. A watchdog process resumes it if this program dies."""
    command = [sys.executable, "-c", _THAW, str(pid), str(for_s + THAW_GRACE_S)]
    null = subprocess.DEVNULL
    # The watchdog has its own session, because it must survive signals to this process group.
    with subprocess.Popen(command, stdin=null, stdout=null, stderr=null, start_new_session=True) as watchdog:
        try:
            os.kill(pid, signal.SIGSTOP)
            yield
        finally:
            with contextlib.suppress(ProcessLookupError):  # The peer was killed in the meantime.
                os.kill(pid, signal.SIGCONT)
            watchdog.kill()


NAMESPACE = "drill"
CLIENTS = 4
PRIORITY = -100
"""The lowest priority, so that the cluster's real work runs first."""
FAULT_GAP_S = (2.0, 5.0)
FROZEN_S = (0.5, 6.0)
MIN_PEERS = 3
"""The minimum cluster size for a drill. With fewer peers, stopping one peer would break the quorum."""


async def drill(
    settings: LiveRunSettings,
    cluster: str,
    http: PeerHttpClient,
    data: Mapping[str, Path],
    write: Callable[[str], None],
) -> LiveRunResult:
    """Inject faults into an existing cluster under light load, and check Quorate's guarantees.

    The caller must check that the cluster file allows drills and, for `kill`, that peers are restarted automatically.

    Args:
        settings: The settings, whose fault families are `freeze`, `kill` or both.
        cluster: The name that the peers must report.
        http: An unopened client for the peers.
        data: The data directory of each peer.
        write: Receives each line of progress.

    Raises:
        ClusterNotReadyError: The cluster cannot be drilled safely.
    """
    async with http:
        await _verify_cluster(http, cluster)
        harness = LiveHarness(http, write, f"drill-{time.time_ns():x}-", NAMESPACE)
        local = {}
        for peer, directory in data.items():
            try:
                find_peer_pid(directory)
                local[peer] = directory
            except PeerNotLocalError as reason:
                harness.report(f"no faults will be injected into {peer}: {reason}")
        async with harness.watch():
            harness.report(f"drilling {cluster} for {settings.seconds:g} s, seed {settings.seed}")
            clients = TaskWorkload(http, settings.seed, CLIENTS, settings.rate, harness.key_prefix, generate_task)
            schedule = plan(settings.seed, sorted(local), settings.seconds, settings.families)
            faults = harness.inject_faults(schedule, partial(_inject, harness, local))
            await harness.run_load(settings.seconds, clients, faults)
            await harness.wait_for_last_request()
            evidence = await harness.collect_evidence(clients.requests)
    mechanisms = f"signals to {', '.join(local)}" if local else "load only: no peer of this cluster runs on this host"
    return LiveRunResult(harness, mechanisms, evidence, run_checks(evidence))


async def _verify_cluster(http: PeerHttpClient, cluster: str) -> None:
    if len(http.peers) < MIN_PEERS:
        message = f"a drill needs at least {MIN_PEERS} to keep a quorum while it stops one peer"
        raise ClusterNotReadyError(f"the cluster has {len(http.peers)} peers; {message}")
    for peer in http.peers:
        response = await http.request(peer, "GET", "/v1/cluster?local")
        if response.status != 200 or not isinstance(response.body, dict):
            raise ClusterNotReadyError(f"cannot get the status of peer {peer}: {response.error_text}")
        identity = (response.body.get("cluster"), response.body.get("peer"))
        if identity != (cluster, peer):
            raise ClusterNotReadyError(
                f"the address of peer {peer} belongs to peer {identity[1]} of cluster {identity[0]}; "
                "check the addresses in the cluster file"
            )
        if not response.body.get("ready"):
            raise ClusterNotReadyError(f"peer {peer} is not ready; start the drill when all peers are ready")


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


async def _inject(harness: LiveHarness, local: Mapping[str, Path], fault: Fault) -> None:
    peer = harness.leader() if fault.on == ("leader",) else fault.on[0]
    if harness.incidents:
        raise FaultSkipped("a peer did not recover from an earlier fault")
    if peer is None or peer not in local:
        raise FaultSkipped("the leader is not on this host")
    if unready := await harness.wait_until_ready(harness.http.peers, 0.0):
        raise FaultSkipped(f"these peers are not ready: {', '.join(unready)}")
    pid = find_peer_pid(local[peer])
    with harness.fault(fault, [peer]):
        harness.record(fault.do, peer)
        if fault.do == "freeze":
            with frozen(pid, fault.for_s or 0.0):
                await asyncio.sleep(fault.for_s or 0.0)
            harness.record("thaw", peer)
        else:
            os.kill(pid, signal.SIGKILL)
            await asyncio.sleep(1.0)
        for late in await harness.wait_until_ready(harness.http.peers, RECOVERY_TIMEOUT_S):
            harness.record_incident(late, f"the peer is still not ready {RECOVERY_TIMEOUT_S:g} s after a fault ended")
        if fault.do == "kill" and not harness.incidents:
            harness.record("start", peer)
