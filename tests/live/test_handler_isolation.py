"""No handler can harm its peer (guarantee 10), and ordinary code works in the workers of real peers."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import quorate
from quorate.platforms.launcher import list_descendants, remove_attempt_failures
from tests.live import ordinary_handlers as handlers
from tests.live.processes import LiveCluster
from tests.node.workers.harness import is_alive
from tests.polling import eventually

pytestmark = pytest.mark.slow

MODULES = f"modules: [{handlers.__name__}]\n"

Start = Callable[..., tuple[LiveCluster, quorate.Client]]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Return a function that starts a cluster and returns it with a client."""
    started: list[tuple[LiveCluster, quorate.Client]] = []

    def start_cluster(peers: str = "a", more: str = MODULES) -> tuple[LiveCluster, quorate.Client]:
        cluster = LiveCluster(tmp_path, peers, more)
        started.append((cluster, quorate.Client([cluster.url(peer) for peer in peers])))
        cluster.start()
        cluster.wait_until_ready()
        return started[-1]

    yield start_cluster
    for cluster, client in started:
        client.close()
        cluster.stop()


def test_misbehaving_tasks_cause_no_election_no_peer_exit_and_no_failure_of_good_tasks(start: Start) -> None:
    cluster, client = start("abc", MODULES + "workers: {recycle_above_bytes: 200000000, max_async: 8}\n")
    term = cluster.view("a")["term"]
    bad_handlers = (handlers.segfault, handlers.hold_gil, handlers.pool, handlers.leak, handlers.hang)
    good, bad = [], []
    for batch in range(20):
        numbers = range(50 * batch, 50 * batch + 50)
        requests = [(handlers.good if n % 2 else handlers.good_async).request(n) for n in numbers]
        bad_handler = bad_handlers[batch % len(bad_handlers)]
        requests.insert(25, bad_handler.request())
        handles = client.submit_many(requests)
        bad.append((bad_handler.name, handles.pop(25)))
        good += handles
        handles[0].result(120)

    assert [handle.result(120) for handle in good] == [2 * n for n in range(1_000)]
    errors = {(name, getattr(handle.exception(120), "type", None)) for name, handle in bad}
    assert errors == {
        ("o.segfault", "ProcessDied"),
        ("o.hold_gil", "TimeoutError"),
        ("o.pool", None),
        ("o.leak", None),
        ("o.hang", "TimeoutError"),
    }
    assert [cluster.processes[peer].poll() for peer in "abc"] == [None] * 3
    assert [cluster.view(peer)["term"] for peer in "abc"] == [term] * 3
    assert "Traceback" not in remove_attempt_failures("".join(map(cluster.log, "abc")))
    cluster.wait_until_ready()


WITHOUT_ISOLATION = """
import functools
from quorate.node import process
process.Node = functools.partial(process.Node, in_process=True)
"""


@pytest.mark.parametrize("isolated", [True, False])
def test_segfault_stops_a_peer_only_if_handlers_run_in_its_process(tmp_path: Path, isolated: bool) -> None:
    cluster = LiveCluster(tmp_path, "a", MODULES)
    cluster.start_patched("a", "" if isolated else WITHOUT_ISOLATION)
    try:
        cluster.wait_until_ready()
        _, task = cluster.request("a", "POST", "/v1/tasks", {"handler": "o.segfault"})
        if isolated:
            assert cluster.wait_for_task("a", task["id"])["error"]["type"] == "ProcessDied"
        else:
            assert cluster.wait_for_exit("a") == -signal.SIGSEGV
    finally:
        cluster.stop()


def test_peer_process_imports_no_handler_module(start: Start, tmp_path: Path) -> None:
    (tmp_path / "counted.py").write_text(
        f"import os, quorate\nopen({str(tmp_path / 'imports')!r}, 'a').write(f'{{os.getpid()}} ')\n"
        "@quorate.task('c.pid')\ndef pid(): return os.getpid()\n"
    )
    cluster, client = start(more="modules: [counted]\n")
    worker = client.run("c.pid")
    (importer,) = map(int, (tmp_path / "imports").read_text().split())
    assert importer in list_descendants(cluster.processes["a"].pid)
    assert worker in list_descendants(importer)


def test_multiprocessing_pool_does_not_stop_the_peer_or_its_worker(start: Start) -> None:
    cluster, client = start()
    assert [client.run(handlers.pool) for _ in range(30)] == [[1, 2, 3]] * 30
    assert not [word for word in ("stopping", "worker_") if word in cluster.log("a")]


def test_killed_peer_restarts_and_the_forked_child_of_a_handler_is_gone(start: Start, tmp_path: Path) -> None:
    cluster, client = start()
    client.submit(handlers.forked, str(tmp_path / "pid"))
    eventually((tmp_path / "pid").exists, 30, "the handler has forked")
    child = int((tmp_path / "pid").read_text())
    cluster.kill("a")
    eventually(lambda: not is_alive(child), 20, "the child has ended")
    cluster.start("a")
    cluster.wait_until_ready()


@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGINT])
def test_signal_to_every_process_finishes_or_requeues_tasks(start: Start, tmp_path: Path, signum: int) -> None:
    cluster, client = start(more=MODULES + "timeouts: {shutdown_s: 6}\n")
    paths = [tmp_path / name for name in ("slow", "command")]
    # The handler needs most of `shutdown_s`.
    slow, command = client.submit(handlers.slow, str(paths[0]), 4.5), client.submit(handlers.command, str(paths[1]))
    eventually(lambda: all(map(Path.exists, paths)), 30, "both handlers run")
    peer = cluster.processes["a"].pid
    for pid in (peer, *list_descendants(peer)):
        os.kill(pid, signum)
    assert cluster.wait_for_exit("a") == 0
    cluster.start("a")
    assert (slow.result(60), command.result(60)) == (1, "done")


def test_peer_keeps_running_tasks_after_many_ignored_timeouts(start: Start) -> None:
    cluster, client = start()
    errors = [handle.exception(60) for handle in [client.submit(handlers.hang) for _ in range(12)]]
    assert {getattr(error, "type", None) for error in errors} == {"TimeoutError"}
    assert client.run(handlers.good, 1) == 2
    peer = cluster.processes["a"].pid
    eventually(lambda: len(list_descendants(peer)) == 4, 60, "only the fork server, a worker and their reapers remain")


def test_peer_is_not_ready_while_no_worker_can_start(start: Start, tmp_path: Path) -> None:
    module = tmp_path / "fragile.py"
    source = "import os, quorate\n@quorate.task('f.pid')\ndef pid(): return os.getpid()\n"
    module.write_text(source)
    cluster, client = start(more="modules: [fragile]\nworkers: {start_method: spawn}\n")
    worker = client.run("f.pid")
    module.write_text("raise RuntimeError('broken deploy')")
    os.kill(worker, signal.SIGKILL)
    eventually(lambda: not cluster.is_ready("a"), 30, "the readiness check fails")
    assert "broken deploy" in str(cluster.request("a", "GET", "/readyz?verbose")[1])
    waiting = client.submit("f.pid")
    module.write_text(source)
    assert waiting.result(60) != worker


SLOW_START = """
import pathlib, time, quorate

@quorate.on_worker_start
def connect():
    while pathlib.Path(__file__).with_name("slow").exists():
        time.sleep(0.01)
    assert not pathlib.Path(__file__).with_name("down").exists(), "the database is down"

@quorate.task("s.alone", isolation="process", timeout=2)
def alone(): return quorate.current().attempt

@quorate.task("s.shared")
def shared(): return "shared"
"""


@pytest.mark.parametrize("obstacle", ["slow", "down"])
def test_task_that_waits_for_a_worker_uses_no_attempt_and_holds_up_no_other(
    start: Start, tmp_path: Path, obstacle: str
) -> None:
    (tmp_path / "hooked.py").write_text(SLOW_START)
    cluster, client = start(more="modules: [hooked]\n")
    (tmp_path / obstacle).touch()
    handle = client.submit("s.alone")
    timeline = f"/v1/tasks/{handle.id}/events"
    eventually(lambda: "withdrawn" in str(cluster.request("a", "GET", timeline)[1]), 30, "the claim is withdrawn")
    assert client.run("s.shared") == "shared"
    if obstacle == "down":
        health = str(cluster.request("a", "GET", "/v1/health")[1])
        assert "cannot start isolated workers" in health
        assert "the database is down" in health
    (tmp_path / obstacle).unlink()
    assert handle.result(60) == 1


def test_handler_learns_of_lost_lease_while_its_peer_is_frozen(start: Start, tmp_path: Path) -> None:
    cluster, client = start()
    client.submit(handlers.watch_lease, str(tmp_path / "lease"))
    eventually((tmp_path / "lease.started").exists, 30, "the handler runs")
    cluster.signal("a", signal.SIGSTOP)
    eventually((tmp_path / "lease").exists, 30, "the handler sees `context.lost`")
    cluster.signal("a", signal.SIGCONT)


def test_async_handlers_share_a_connection_pool_and_locks(start: Start) -> None:
    cluster, client = start()
    assert [client.run(handlers.fetch, f"{cluster.url('a')}/livez") for _ in range(4)] == [200] * 4
    assert len(set(client.map(handlers.locked, ["ledger"] * 50))) == 50


def test_a_thousand_async_attempts_overlap_on_one_peer(start: Start) -> None:
    _, client = start(more=MODULES + "workers: {processes: 1}\n")
    handles = client.submit_many([handlers.meet.request(1_000)] * 1_000)
    assert [handle.result(60) for handle in handles] == [None] * 1_000


@pytest.mark.parametrize("log_format", ["text", "json"])
def test_output_and_failures_carry_the_task_id_but_no_arguments(tmp_path: Path, log_format: str) -> None:
    cluster = LiveCluster(tmp_path, "a", MODULES)
    command = [*cluster.command("a"), "--log-format", log_format]
    cluster.processes.start("a", command, cwd=tmp_path, env=cluster.environment({}))
    try:
        cluster.wait_until_ready()
        task = cluster.submit("a", "o.talk", args={"password": "s3cret"})
        cluster.wait_for_task("a", task)
        show = [sys.executable, "-m", "quorate.cli", "task", "show", task]
        env = cluster.environment({"QUORATE_ENDPOINTS": cluster.url("a")})
        shown = subprocess.run(show, env=env, capture_output=True, text=True, check=True).stdout
    finally:
        cluster.stop()
    log = cluster.log("a")
    for text in ("invoice sent", "structured event", "report written", "unfinished line", "Attempt 1 of o.talk failed"):
        (line,) = [line for line in log.splitlines() if text in line]
        assert json.loads(line)["task"] == task if log_format == "json" else f"task={task}" in line
    assert "ConnectionError: gateway down" in log
    assert "s3cret" not in log
    assert {"ConnectionError: gateway down", "RuntimeError: login failed"} <= set(shown.splitlines())


def test_attempt_whose_effects_are_rejected_is_logged(start: Start) -> None:
    cluster, client = start()
    assert getattr(client.submit(handlers.conflict).exception(30), "type", None) == "StagedRefused"
    eventually(lambda: "Attempt 1 of o.conflict failed: StagedRefused" in cluster.log("a"), 30, "it is logged")


CONFIGURED = """
import logging, logging.config, quorate
{setup}

@quorate.task("c.talk")
def talk():
    logging.getLogger("shop").debug("details")
    raise KeyError("missing")
"""


@pytest.mark.parametrize(
    ("setup", "expected"),
    [
        ("logging.basicConfig(level=logging.DEBUG)", "handler=c.talk task={task}"),
        ("logging.basicConfig(level=logging.DEBUG, format='<%(quorate_task)s> %(message)s')", "<{task}> details"),
        ("logging.config.dictConfig({'version': 1, 'root': {'level': 'DEBUG'}})", "handler=c.talk task={task}"),
        (
            "hook = quorate.on_worker_start(lambda: logging.config.dictConfig(dict(version=1, root={'level': 10})))",
            "handler=c.talk task={task}",
        ),
    ],
)
def test_logging_configured_by_the_application_is_kept(start: Start, tmp_path: Path, setup: str, expected: str) -> None:
    (tmp_path / "configured.py").write_text(CONFIGURED.format(setup=setup))
    cluster, client = start(more="modules: [configured]\n")
    handle = client.submit("c.talk")
    handle.exception(30)
    (line,) = [line for line in cluster.log("a").splitlines() if "details" in line]
    assert expected.format(task=handle.id) in line
    assert "KeyError: 'missing'" in cluster.log("a")


SENTRY = """
import ctypes, threading, quorate, sentry_sdk

def record(event, hint):
    with open({path!r}, "a") as file:
        tags = event["tags"]
        print(tags["quorate.task"], tags["quorate.handler"], event["exception"]["values"][-1]["type"], file=file)

@quorate.on_worker_start
def start_sentry():
    sentry_sdk.init("http://key@127.0.0.1:9/1", before_send=record, auto_enabling_integrations=False)

@quorate.task("s.raises")
def raises(): raise KeyError("missing")

@quorate.task("s.retries", retry=quorate.Retry(max=2))
def retries(): raise quorate.RetryAfter(0)

@quorate.task("s.hangs", timeout=0.5)
def hangs(): quorate.current().cancelled.wait()

@quorate.task("s.crashes", isolation="process")
def crashes(): ctypes.string_at(0)
"""


def test_sentry_receives_exceptions_timeouts_and_crashes(start: Start, tmp_path: Path) -> None:
    events = tmp_path / "events"
    events.touch()
    (tmp_path / "tracked.py").write_text(SENTRY.format(path=str(events)))
    _, client = start(more="modules: [tracked]\n")
    errors = {"s.raises": "KeyError", "s.retries": "RetryAfter", "s.hangs": "TimeoutError", "s.crashes": "ProcessDied"}
    expected = []
    for name, error in errors.items():
        handle = client.submit(name)
        assert handle.exception(60) is not None
        expected.append(f"{handle.id} {name} {error}")
    eventually(lambda: events.read_text().splitlines() == expected, 30, "one event for each task")


@pytest.mark.parametrize("processes", [False, True])
def test_embedded_peer_uses_worker_processes_only_on_request(tmp_path: Path, processes: bool) -> None:
    file = LiveCluster(tmp_path, "a").file
    with quorate.Peer(file, "a", [handlers.pid], processes=processes) as peer, quorate.Client(peer.url) as client:
        worker = client.run(handlers.pid)
        assert (worker != os.getpid()) == processes
    assert is_alive(worker) != processes
