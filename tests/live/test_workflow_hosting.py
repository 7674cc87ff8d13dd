"""The threads, the event loop and the cache with which real workers run workflows."""

import os
import signal
import sys
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families

import quorate
from quorate.consensus.protocol.commands import Limits
from quorate.node.invocation.interruption import STACK_HEADER
from quorate.node.workers.process import body_threads, thread_pool, workflow_hosts
from quorate.node.workflows.execution import BASE_BYTES
from quorate.types import TaskInfo
from tests.live import hosted_workflows as flows
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

TALKERS = ["hosted.talk", "hosted.talk_async"]


class Site:
    """One peer and its client."""

    def __init__(self, cluster: LiveCluster, client: quorate.Client) -> None:
        self.cluster = cluster
        self.client = client

    def probe(self) -> Any:
        return self.client.submit(flows.probe).result(30)

    def open(self, gate: str) -> None:
        self.client.submit(flows.open_gate, gate).result(30)

    def wait_until_inside(self, expected: dict[str, int]) -> None:
        eventually(lambda: Counter(self.probe()["inside"]) == expected, 30, f"the worker runs {expected}")

    def metric(self, name: str, **labels: str) -> float:
        families = text_string_to_metric_families(self.cluster.request("a", "GET", "/metrics")[1].decode())
        samples = [sample for family in families for sample in family.samples if sample.name == f"quorate_{name}"]
        assert samples, name
        return sum([sample.value for sample in samples if labels.items() <= sample.labels.items()])

    def evictions(self, reason: str) -> float:
        return self.metric("workflow_cache_evictions_total", reason=reason)

    def park(self, handler: str, *args: Any, count: int = 1, **options: Any) -> list[quorate.Handle[Any]]:
        handles = [self.client.options(**options).submit(handler, *args) for _ in range(count)]
        wait_until_parked(handles)
        return handles

    def converse(self, handle: quorate.Handle[Any], rounds: int) -> Any:
        for _ in range(rounds):
            wait_until_parked([handle])
            handle.signal(flows.resume, True)
        return handle.result(30)

    def count_body_threads(self) -> int:
        return int(self.probe()["threads"].count("quorate-workflow"))


def wait_until_parked(handles: Sequence[quorate.Handle[Any]]) -> None:
    def is_parked(info: TaskInfo) -> bool:
        return info.state == "blocked" and info.workflow is not None and not info.workflow.unread_signals

    for handle in handles:
        eventually(lambda handle=handle: is_parked(handle.info()), 30, "the workflow waits")  # type: ignore[misc]


@contextmanager
def run_peer(directory: Path, workers: str = "processes: 1", module: str = flows.__name__) -> Iterator[Site]:
    settings = f"modules: [{module}]\nworkers: {{{workers}}}\ntimeouts: {{shutdown_s: 10}}\n"
    cluster = LiveCluster(directory, "a", settings)
    with cluster.running(), quorate.Client(cluster.url("a")) as client:
        yield Site(cluster, client)
    assert "Exception in thread" not in cluster.log("a")


@contextmanager
def embed_peer(directory: Path, workers: str = "", *, interrupt: bool = False) -> Iterator[Site]:
    cluster = LiveCluster(directory, "a", f"modules: [{flows.__name__}]\nworkers: {{{workers}}}\n")
    with quorate.Peer(cluster.file, "a", interrupt=interrupt), quorate.Client(cluster.url("a")) as client:
        yield Site(cluster, client)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with run_peer(tmp_path_factory.mktemp("hosting"), "processes: 1, max: 2, max_async: 501") as site:
        yield site


# --- Threads ---


def test_async_workflows_hold_no_thread_and_count_against_max_async(site: Site) -> None:
    handles = [site.client.submit(flows.await_step, "many") for _ in range(500)]
    site.wait_until_inside({"step many": 500})
    assert len(site.probe()["threads"]) < 30
    last = site.client.submit(flows.await_step, "many")
    eventually(lambda: last.state == "running", 30, "the last slot is taken")
    opener = site.client.submit(flows.open_gate, "many")
    site.client.submit("builtin.noop").result(30)
    assert opener.state == "ready"
    last.cancel()
    quorate.gather(handles, timeout=30)


def test_steps_and_tasks_share_the_threads(site: Site) -> None:
    workflows = [site.client.submit(flows.call_step, gate) for gate in ("a1", "a2")]
    site.wait_until_inside({"step a1": 1, "step a2": 1})
    workflows += [site.client.submit(flows.call_step, "b") for _ in range(5)]
    tasks = [site.client.submit(flows.gated_task, "c") for _ in range(5)]
    eventually(lambda: tasks[0].state == workflows[-1].state == "running", 30, "both kinds wait for a thread")
    site.wait_until_inside({"step a1": 1, "step a2": 1})
    site.open("a1")
    site.open("a2")
    site.wait_until_inside({"step b": 1, "task c": 1})
    site.open("b")
    site.open("c")
    quorate.gather([*workflows, *tasks], timeout=30)


def test_steps_leave_the_threads_that_another_worker_uses(tmp_path: Path) -> None:
    with run_peer(tmp_path, "processes: 1, max: 3") as site:
        site.probe()  # This reserves the first worker for the default namespace.
        south = site.client.options(namespace="south")
        tasks = [south.submit(flows.gated_task, "x") for _ in range(2)]
        eventually(lambda: len(south.submit(flows.probe).result(30)["inside"]) == 2, 30, "the second worker is busy")
        workflows = [site.client.submit(flows.call_step, "y") for _ in range(3)]
        site.converse(site.client.submit(flows.talk_async, 1), 1)
        site.wait_until_inside({"step y": 1})
        south.submit(flows.open_gate, "x")
        site.wait_until_inside({"step y": 3})
        site.open("y")
        quorate.gather([*tasks, *workflows], timeout=30)


def test_step_that_waits_for_a_thread_neither_times_out_nor_delays_a_cancellation(site: Site) -> None:
    tasks = [site.client.submit(flows.gated_task, "busy") for _ in range(2)]
    site.wait_until_inside({"task busy": 2})
    cancelled = site.client.submit(flows.call_step, "busy")
    hurried = site.client.options(timeout=3).submit(flows.call_step, "busy")
    eventually(lambda: hurried.info().attempt > 1, 60, "the step has waited for longer than its timeout")
    cancelled.cancel()
    assert isinstance(cancelled.exception(10), quorate.TaskCancelledError)
    site.open("busy")
    quorate.gather([hurried, *tasks], timeout=30)
    assert "timed_out" not in [entry.event for entry in site.client.journal(hurried.id)]


def test_parked_functions_occupy_no_slot(site: Site) -> None:
    handles = site.park("hosted.talk", 1, count=10)
    site.client.submit("builtin.noop").result(30)
    for handle in handles:
        site.converse(handle, 1)
    assert [site.probe()["starts"].count(handle.id) for handle in handles] == [1] * 10


# --- Functions that compute or never yield ---


def test_computing_bodies_without_victims_neither_stall_others_nor_get_the_worker_killed(tmp_path: Path) -> None:
    with run_peer(tmp_path, "processes: 1, unresponsive_s: 3") as site:
        pid = site.probe()["pid"]
        # The first printed line imports the log formatter, which is slow enough beside the bodies to make a victim.
        site.converse(site.client.submit(flows.talk_async, 1), 1)
        computing = [site.client.submit(flows.compute, 6.0, "computed") for _ in range(2)]
        site.wait_until_inside({"compute": 2})
        site.converse(site.client.submit(flows.talk_async, 1), 1)
        site.open("computed")
        assert quorate.gather(computing, timeout=30) == [pid, pid]


@pytest.mark.parametrize(
    ("handler", "culprit"),
    [
        ("spin", "_spin"),
        ("spin_async", "_spin"),
        ("spin_beside_step", "_spin"),
        ("yield_forever", "_spin_with_yields"),
        ("yield_in_branch", "_spin_with_yields"),
        ("sync_in_sync", "hang"),
        ("async_in_sync", "hang_async"),
        ("sync_in_async", "hang"),
        ("async_in_async", "hang_async"),
    ],
)
def test_timeout_shows_where_a_body_or_step_hangs(site: Site, handler: str, culprit: str) -> None:
    (bystander,) = site.park("hosted.talk_async", 1)
    handle = site.client.options(timeout=3).submit(f"hosted.{handler}")  # The attempt may start a new worker.
    error = handle.exception(40)
    assert isinstance(error, quorate.TaskFailedError)
    assert error.type == "TimeoutError"
    site.converse(bystander, 1)
    assert site.metric("worker_restarts_total", reason="killed") == 0
    stack = error.traceback.partition(STACK_HEADER)[2]
    frames = [line for line in stack.splitlines() if "hosted_workflows.py" in line]
    assert frames, error.traceback
    assert frames[-1].endswith(f" in {culprit}"), error.traceback


# --- The cache ---


@pytest.mark.parametrize("handler", TALKERS)
@pytest.mark.parametrize("namespace", ["default", "other"])
def test_cached_workflow_logs_to_its_current_attempt(site: Site, handler: str, namespace: str) -> None:
    hits, replays = site.metric("workflow_cache_hits_total"), site.metric("workflow_replay_seconds_count")
    handle = site.client.options(namespace=namespace).submit(handler, 2)
    site.converse(handle, 2)
    logs = [[line.text for line in part.lines] for part in site.client.logs(handle.id)]
    assert [lines for lines in logs if lines] == [["body 0", "step 0"], ["body 1", "step 1"]]
    assert site.metric("workflow_cache_hits_total") == hits + 2
    assert site.metric("workflow_replay_seconds_count") == replays


def test_lines_of_two_namespaces_in_one_worker_reach_their_attempts(tmp_path: Path) -> None:
    with embed_peer(tmp_path) as site:
        handles = [site.park(name, 2, namespace=space)[0] for name in TALKERS for space in ("north", "south")]
        for handle in handles:
            site.converse(handle, 2)
            logs = [[line.text for line in part.lines] for part in site.client.logs(handle.id)]
            assert [lines for lines in logs if lines] == [["body 0", "step 0"], ["body 1", "step 1"]]


@pytest.mark.parametrize("handler", TALKERS)
@pytest.mark.parametrize("limit", ["cached_workflows: 3", "cache_bytes: 204800"])
def test_full_cache_evicts_the_oldest_workflows(tmp_path: Path, handler: str, limit: str) -> None:
    with run_peer(tmp_path, f"processes: 1, {limit}") as site:
        handles = [site.park(handler, 1)[0] for _ in range(10)]
        evicted = int(site.evictions("full"))
        assert site.metric("workflows_cached") == 10 - evicted
        assert evicted == 7 if "cached_workflows" in limit else 0 < evicted <= 10
        assert site.metric("workflow_cache_bytes") <= 200 * 1024 or "cached_workflows" in limit
        oldest = sorted(handle.id for handle in handles[:evicted])
        eventually(lambda: sorted(site.probe()["ends"]) == oldest, 30, "the functions have ended")
        for handle in handles:
            site.converse(handle, 1)
        assert site.metric("workflow_replay_seconds_count") == evicted
        assert site.metric("workflow_cache_hits_total") == 10 - evicted
        assert site.metric("workflows_cached") == site.metric("workflow_cache_bytes") == 0


@pytest.mark.parametrize(("given", "fetched"), [(5_000, 0), (0, 5_000), (0, 50)])
def test_estimate_covers_the_values_that_a_function_keeps(site: Site, given: int, fetched: int) -> None:
    before = site.metric("workflow_cache_bytes")
    (handle,) = site.park("hosted.keep", flows.fetch_rows(given), fetched)
    estimate = site.metric("workflow_cache_bytes") - before - BASE_BYTES
    size = sum([sys.getsizeof(part) for row in flows.fetch_rows(given + fetched) for part in (row, *row.values())])
    assert size < estimate < 4 * size
    site.converse(handle, 1)


def test_idle_workflows_are_evicted_and_freed(tmp_path: Path) -> None:
    setup = f"import gc, {workflow_hosts.__name__} as hosts\ngc.set_threshold(0)\nhosts.GARBAGE_BYTES = 1\n"
    setup += f"import {body_threads.__name__} as threads\nthreads.IDLE_TIMEOUT_S = 3600\n"
    (tmp_path / "without_gc.py").write_text(f"{setup}from {flows.__name__} import *\n")
    with run_peer(tmp_path, "processes: 1, cache_idle_s: 2", "without_gc") as site:
        for handler in TALKERS:
            for handle in site.park(handler, 2, count=20):
                handle.signal(flows.resume, True)
        eventually(lambda: not site.metric("workflows_cached") and site.evictions("idle") >= 40, 30, "all are evicted")
        # The last collection misses a function whose thread is still returning from it.
        eventually(lambda: site.client.run(flows.count_executions) < 10, 60, "the worker has freed their memory")
        eventually(lambda: not site.client.run(flows.count_executions, collect=True), 60, "none is still referenced")
        eventually(lambda: site.count_body_threads() <= 16, 30, "the surplus threads have exited")


def test_cache_is_given_up_under_memory_pressure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with embed_peer(tmp_path) as site:
        (handle,) = site.park("hosted.talk", 2)
        assert site.metric("workflows_cached") == 1
        monkeypatch.setattr("quorate.node.workers.pool.workflow_cache.MEMORY_PRESSURE", 0.0)
        eventually(lambda: handle.id in site.probe()["ends"], 30, "the workflow is evicted")
        site.converse(handle, 2)
        assert (site.evictions("memory"), site.metric("workflow_cache_hits_total")) == (2, 0)


def test_workflow_is_replayed_after_its_worker_was_replaced(tmp_path: Path) -> None:
    with run_peer(tmp_path) as site:
        handles = [site.park(handler, 1)[0] for handler in TALKERS]
        os.kill(pid := site.probe()["pid"], signal.SIGKILL)
        eventually(lambda: site.evictions("worker") == 2, 30, "the peer has noticed the loss")
        assert [site.converse(handle, 1) == [pid] for handle in handles] == [False, False]
        assert site.metric("workflow_replay_seconds_count") == 2


def test_async_workflows_need_only_one_more_attempt_after_their_worker_was_killed(tmp_path: Path) -> None:
    with run_peer(tmp_path, "processes: 1, max: 2") as site:
        pid = site.probe()["pid"]
        handles = [site.client.submit(flows.await_kill, pid) for _ in range(100)]
        site.wait_until_inside({"step killed": 100})
        os.kill(pid, signal.SIGKILL)
        assert [handle.result(30) for handle in handles] == [None] * 100
        assert {handle.info().attempt for handle in handles} == {2}


def test_async_workflow_that_crashes_its_worker_is_isolated_and_then_held(tmp_path: Path) -> None:
    with run_peer(tmp_path) as site:
        crashes = tmp_path / "crashes"
        handle = site.client.submit(flows.await_crash, str(crashes))
        eventually(lambda: handle.state == "held", 60, "the workflow is held")
        shared, isolated = 1, Limits().poison_limit
        assert crashes.read_text().split() == ["crash"] * (shared + isolated)


def test_workflow_returns_to_its_own_worker(tmp_path: Path) -> None:
    with run_peer(tmp_path) as site:
        # The async workflow reserves the first worker for its namespace, so the other one gets a second worker.
        handles = [site.park("hosted.talk_async", 2, namespace=space)[0] for space in ("north", "south")]
        handles += site.park("hosted.talk", 2, namespace="south")
        north, south, same = [set(site.converse(handle, 2)) for handle in handles]
        assert len(north) == len(south) == 1
        assert north != south == same
        assert (site.metric("workflow_cache_hits_total"), site.metric("workflow_replay_seconds_count")) == (6, 0)


@pytest.mark.parametrize("handler", ["hosted.isolated", "hosted.isolated_async"])
def test_isolated_workflow_is_never_cached(site: Site, handler: str) -> None:
    hits = site.metric("workflow_cache_hits_total")
    assert site.probe()["pid"] not in site.converse(site.client.submit(handler, 2), 2)
    assert site.metric("workflow_cache_hits_total") == hits


def test_workflows_run_under_gevent(tmp_path: Path) -> None:
    (tmp_path / "patched.py").write_text(
        f"from gevent import monkey\nmonkey.patch_all()\nfrom {flows.__name__} import *"
    )
    with run_peer(tmp_path, module="patched") as site:
        waiting = site.client.submit(flows.await_step, "gevent")
        site.wait_until_inside({"step gevent": 1})
        handles = [site.park(handler, 2)[0] for handler in TALKERS * 2]
        for handle in handles:
            site.converse(handle, 2)
        site.open("gevent")
        waiting.result(30)
        assert site.metric("workflow_cache_hits_total") == 8
        assert isinstance(site.client.options(timeout=3).submit(flows.sync_in_sync).exception(30), TimeoutError)
        assert site.metric("worker_restarts_total", reason="killed") == 0


# --- Eviction ---


def test_cached_workflows_do_not_delay_a_shutdown(tmp_path: Path) -> None:
    with run_peer(tmp_path) as site:
        for handler in TALKERS:
            site.park(handler, 1, count=20)
        site.park("hosted.spin_at_the_end")
        site.cluster.signal("a", signal.SIGTERM)
        assert site.cluster.wait_for_exit("a", 9) == 0
    assert "worker_killed" not in site.cluster.log("a")


def test_embedded_peer_ends_its_cached_functions_when_it_stops(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(workflow_hosts, "CLOSE_S", 6.0)
    monkeypatch.setattr(body_threads, "IDLE_TIMEOUT_S", 3_600.0)
    monkeypatch.setattr(thread_pool, "IDLE_TIMEOUT_S", 3_600.0)
    before = set(threading.enumerate())
    with embed_peer(tmp_path, interrupt=True) as site:
        tasks = {handle.id for handler in TALKERS for handle in site.park(handler, 1, count=20)}
        site.park("hosted.spin_at_the_end")
        flows._ends.clear()
    assert set(flows._ends) == {*tasks, "spin"}
    eventually(lambda: set(threading.enumerate()) <= before, 30, "all threads have exited")


def test_spinning_finally_block_is_interrupted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(workflow_hosts, "UNWIND_S", 2.0)
    flows._ends.clear()
    with embed_peer(tmp_path, "cache_idle_s: 1", interrupt=True) as site:
        site.park("hosted.spin_at_the_end")
        eventually(lambda: "spin" in flows._ends, 30, "the function has ended")
    assert " in _spin" in caplog.text


@pytest.mark.parametrize("spare", [4, 25])
def test_parked_functions_give_way_when_the_host_refuses_threads(tmp_path: Path, spare: int) -> None:
    with run_peer(tmp_path, "processes: 1, max: 2") as site:
        site.client.submit(flows.limit_threads, spare).result(30)
        handles = site.park("hosted.talk", 1, count=spare)
        tasks = [site.client.submit(flows.gated_task, "limit") for _ in range(2)]
        site.wait_until_inside({"task limit": 2})
        site.open("limit")
        quorate.gather(tasks, timeout=30)
        handles += site.park("hosted.talk", 1, count=spare)
        for handle in handles:
            site.converse(handle, 1)
        assert site.evictions("threads")
        assert site.metric("workflows_cached") == site.metric("worker_restarts_total") == 0


# --- Failover ---


@pytest.mark.timeout(600)
def test_async_workflows_survive_the_loss_of_the_leader(tmp_path: Path) -> None:
    count = 2_000

    def read_runs(step: str) -> Counter[str]:
        return Counter(task for file in tmp_path.glob(f"{step}.*") for task in file.read_text().split())

    cluster = LiveCluster(tmp_path, more=f"modules: [{flows.__name__}]\n")
    with cluster.running(), quorate.Client([cluster.url(peer) for peer in cluster.ids]) as client:
        handles = client.submit_many(flows.two_steps.request(str(tmp_path), number) for number in range(count))
        eventually(lambda: len(read_runs("second")) == count, 120, "all workflows are in their second step")
        first_runs = read_runs("first")
        leader = eventually(cluster.leader, 60, "the cluster has a leader")
        assert leader is not None
        cluster.kill(leader)
        eventually(lambda: read_runs("second").total() > count, 120, "another peer has taken over")
        (tmp_path / "gate").touch()
        assert quorate.gather(handles, timeout=120) == list(range(count))
    assert read_runs("first") == first_runs
    assert "worker_killed" not in "".join(map(cluster.log, cluster.ids))
