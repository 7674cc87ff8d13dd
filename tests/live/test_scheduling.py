"""Kill peers while a chain of dependent tasks, a schedule, throttled tasks and a checkpointed task are running.

Each task must commit at most one result, and each scheduled run must create at most one task.
"""

import itertools
import json
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from quorate.platforms.launcher import list_descendants
from tests.live.processes import LiveCluster
from tests.node.workers.harness import is_alive
from tests.polling import eventually

HANDLERS = """
import json, os, time
import quorate

def note(kind, **more):
    ctx = quorate.current()
    line = {"kind": kind, "task": ctx.task, "fence": ctx.fence, "pid": os.getpid(), "at": time.monotonic(), **more}
    file = os.open(os.environ["EFFECTS"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    os.write(file, json.dumps(line).encode() + b"\\n")
    os.close(file)

@quorate.task("mine.book")
def book(step):
    time.sleep(0.4)
    note("booked", step=step)

@quorate.task("mine.tick")
def tick():
    note("tick")

@quorate.task("mine.throttled")
def throttled():
    note("started")
    time.sleep(0.3)
    note("finished")

@quorate.task("mine.long")
def long(steps):
    ctx = quorate.current()
    first = ctx.restored or 0
    note("long", first=first, attempt=ctx.attempt)
    for step in range(first, steps):
        time.sleep(0.25)
        ctx.checkpoint(step + 1)
    return first
"""
EXTRA_CONFIG = "modules: [mine]\ntimeouts: {session_ttl_s: 4}\n"
STEPS = 3
LONG_STEPS = 60
MAX_CONCURRENT = 2
THROTTLED = 30


@pytest.fixture
def peers(tmp_path: Path) -> Iterator[LiveCluster]:
    (tmp_path / "mine.py").write_text(HANDLERS)
    cluster = LiveCluster(tmp_path, more=EXTRA_CONFIG)
    cluster.start(env={"EFFECTS": str(tmp_path / "effects")})
    try:
        cluster.wait_until_ready()
        yield cluster
    finally:
        cluster.stop()


class PeerKiller:
    """Kills and restarts peers, and records the time of each kill by worker PID."""

    def __init__(self, cluster: LiveCluster) -> None:
        self._cluster = cluster
        self.killed_at: dict[int, float] = {}

    def kill(self, peer: str) -> None:
        workers = list_descendants(self._cluster.processes[peer].pid)
        self._cluster.kill(peer)
        eventually(lambda: not any(map(is_alive, workers)), 20.0, "the workers have ended with their peer")
        self.killed_at |= dict.fromkeys(workers, time.monotonic())

    def restart(self, peer: str) -> None:
        self._cluster.start(peer, env={"EFFECTS": str(self._cluster.directory / "effects")})
        self._cluster.wait_until_ready(peer)


def effects(cluster: LiveCluster, *kinds: str) -> list[Any]:
    file = cluster.directory / "effects"
    lines = map(json.loads, file.read_text().splitlines()) if file.exists() else ()
    return [line for line in lines if line["kind"] in kinds]


def submit_chain(cluster: LiveCluster) -> list[str]:
    """Submit `STEPS` tasks, each of which depends on the previous one."""
    chain: list[str] = []
    for step in range(STEPS):
        chain.append(cluster.submit("a", "mine.book", args={"step": step}, after=chain[-1:]))
    return chain


@pytest.mark.slow  # Kills two peers and waits for their sessions to expire.
@pytest.mark.timeout(150)
def test_scheduling_guarantees_hold_when_peers_are_killed(peers: LiveCluster) -> None:
    killer = PeerKiller(peers)
    rule = {"rule": "every 1s", "overlap": "allow", "catch_up": "all", "task": {"handler": "mine.tick"}}
    assert peers.request("a", "PUT", "/v1/schedules/ticking", rule)[0] == 201
    long = peers.submit("b", "mine.long", args={"steps": LONG_STEPS})
    throttle = {"key": "k", "running": MAX_CONCURRENT}
    throttled = [peers.submit("c", "mine.throttled", throttle=throttle, key=f"throttled-{n}") for n in range(THROTTLED)]
    chain = submit_chain(peers)
    eventually(
        lambda: all(effects(peers, kind) for kind in ("booked", "tick", "long")), 15.0, "everything is under way"
    )

    leader = peers.leader()
    assert leader is not None
    killer.kill(leader)
    others = [peer for peer in peers.ids if peer != leader]
    eventually(lambda: peers.request(others[0], "GET", "/readyz")[0] == 200, 20.0, "another peer leads")
    killer.restart(leader)
    long_task_pid = effects(peers, "long")[-1]["pid"]
    second = next((peer for peer in others if long_task_pid in list_descendants(peers.processes[peer].pid)), others[0])
    killer.kill(second)

    survivor = next(peer for peer in others if peer != second)
    ends = peers.wait_for_tasks(survivor, [long, *chain, *throttled])
    assert {response["state"] for response in ends.values()} == {"succeeded"}, ends
    assert ends[long]["attempt"] > 1
    assert ends[long]["result"] > 0, "the task did not resume from a checkpoint"
    booked = [effect["step"] for effect in effects(peers, "booked")]
    assert (set(booked), booked) == (set(range(STEPS)), sorted(booked))
    assert_one_task_per_occurrence(peers, survivor)
    assert_throttle_respected(peers, killer)


def assert_one_task_per_occurrence(cluster: LiveCluster, peer: str) -> None:
    ticks = cluster.wait_for_tasks(peer, sorted({effect["task"] for effect in effects(cluster, "tick")}))
    occurrences = Counter(response["occurrence"] for response in ticks.values())
    assert len(occurrences) >= 5
    assert set(occurrences.values()) == {1}, "an occurrence has two tasks"


def assert_throttle_respected(cluster: LiveCluster, killer: PeerKiller) -> None:
    """Assert that the peak number of concurrent attempts equals the throttle's limit.

    An attempt that never finished counts as running until the time its peer was killed.
    """
    finished_at = {(effect["task"], effect["fence"]): effect["at"] for effect in effects(cluster, "finished")}
    spans = []
    for effect in effects(cluster, "started"):
        ended_at = finished_at.get((effect["task"], effect["fence"])) or killer.killed_at[effect["pid"]]
        spans.append((effect["at"], ended_at))
    changes = sorted([(started, 1) for started, _ in spans] + [(ended, -1) for _, ended in spans])
    peak = max(itertools.accumulate(change for _, change in changes))
    assert peak == MAX_CONCURRENT, f"{peak} ran at once"
