"""Task logs and progress, read through real peers other than the one that ran the attempt."""

import json
import re
import signal
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
import structlog

import quorate
from quorate.cli import main
from quorate.node.handlers.context import current_or_none
from quorate.node.task_logs.files import LogId
from quorate.node.task_logs.store import TaskLogStore
from quorate.node.workers.process.attempt_link import WITHHELD_NOTICE
from quorate.node.workers.protocol.messages import NAMESPACE_WORKERS
from tests.live import logging_handlers as handlers
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("task_logs")]

CONFIG = f"""modules: [{handlers.__name__}]
limits: {{task_log_attempt_bytes: 262144, task_log_total_bytes: 524288}}
"""


@pytest.fixture(scope="module")
def module_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    with LiveCluster(tmp_path_factory.mktemp("logs"), more=CONFIG).running() as cluster:
        yield cluster


@pytest.fixture
def client(module_cluster: LiveCluster) -> Iterator[quorate.Client]:
    with quorate.Client([module_cluster.url("a")]) as client:
        yield client


def run_on_b(cluster: LiveCluster, handler: str, **fields: object) -> str:
    task = cluster.submit("a", handler, where={"peer": "b"}, retry={"max": 0}, **fields)
    cluster.wait_for_task("a", task)
    return task


def texts(client: quorate.Client, task: str) -> list[str]:
    return [line.text for part in client.logs(task) for line in part.lines]


def statuses(client: quorate.Client, task: str) -> list[str]:
    return [part.status for part in client.logs(task)]


def page(cluster: LiveCluster, peer: str, query: str) -> str:
    status, body = cluster.request(peer, "GET", f"/ui/task?{query}")
    assert status == 200, body
    return str(body.decode())


@pytest.mark.parametrize("handler", ["logs.sync", "logs.async", "logs.isolated"])
def test_printed_and_logged_lines_are_readable_from_another_peer(
    shared: LiveCluster, client: quorate.Client, handler: str
) -> None:
    task = run_on_b(shared, handler)
    (part,) = client.logs(task)
    assert (part.attempt, part.peer, part.status) == (1, "b", "available")
    assert [(line.level, line.source, line.text) for line in part.lines] == [
        ("info", "stdout", "<b>printed</b>"),
        ("warning", "shop", "logged 1"),
        ("error", "context.log", "structured order=7"),
        ("info", "stderr", "unfinished"),
    ]
    assert "&lt;b&gt;printed" in page(shared, "c", f"id={task}")


@pytest.mark.parametrize(("handler", "timeout"), [("logs.crash", 30), ("logs.hang", 0.5)])
def test_last_line_survives_a_crash_or_timeout(
    shared: LiveCluster, client: quorate.Client, handler: str, timeout: float
) -> None:
    assert texts(client, run_on_b(shared, handler, timeout=timeout)) == ["last words"]


def test_lines_after_the_end_of_an_attempt_are_not_recorded(shared: LiveCluster, client: quorate.Client) -> None:
    first = run_on_b(shared, "logs.leak")
    assert shared.task("a", run_on_b(shared, "logs.leak"))["result"] == 1
    assert texts(client, first) == []


def test_shared_background_task_does_not_log_another_namespace(tmp_path: Path) -> None:
    """Each namespace has a worker until the limit is reached. The last ones share a worker and its background task."""
    names = [f"tenant{number}" for number in range(NAMESPACE_WORKERS + 2)]
    gate, tasks = tmp_path / "gate", {}
    config = f"modules: [{handlers.__name__}]\nworkers: {{processes: 1}}\n"
    with LiveCluster(tmp_path, "a", config).running() as cluster, quorate.Client([cluster.url("a")]) as client:
        for name in names:
            tasks[name] = cluster.submit("a", "logs.batched", namespace=name, args=[name, str(gate)])
            eventually(partial(lambda name: f"own {name}" in " ".join(texts(client, tasks[name])), name), 60)
        gate.touch()
        cluster.wait_for_tasks("a", tasks.values())
        logs = {name: texts(client, task) for name, task in tasks.items()}
    for name in names:
        assert set(re.findall(r"tenant\d", " ".join(logs[name]))) == {name}
    assert all(f"gathered {name}" in logs[name] for name in names[:-1])
    assert logs[names[-1]] == [WITHHELD_NOTICE, f"own {names[-1]}"]


def test_silent_task_creates_no_file(shared: LiveCluster, client: quorate.Client) -> None:
    task = run_on_b(shared, "builtin.echo", args=[1])
    assert statuses(client, task) == ["empty"]
    assert not list(shared.directory.glob(f"data/*/task-logs/{task}*"))
    assert "The attempt logged nothing" in page(shared, "a", f"id={task}")


def test_noisy_tasks_keep_both_ends_and_expire_older_logs(
    shared: LiveCluster, client: quorate.Client, capsys: pytest.CaptureFixture[str]
) -> None:
    oldest = run_on_b(shared, "logs.sync")
    task = [run_on_b(shared, "logs.noisy", args=[3_000]) for _ in range(2)][-1]
    lines = [line for part in client.logs(task) for line in part.lines]
    (after_gap,) = [line for line in lines if line.dropped_lines]
    assert (int(lines[0].text), int(lines[-1].text)) == (1, 3_000)
    assert (after_gap.dropped_lines, after_gap.dropped_bytes) == (3_000 - len(lines), 100 * (3_000 - len(lines)))
    eventually(lambda: statuses(client, oldest) == ["expired"], 10.0, "the oldest log expires")
    assert "Logs expired" in page(shared, "a", f"id={oldest}")
    assert "Lines 1 to 100 of 3,000" in page(shared, "a", f"id={task}&attempt=1&after_line=0")

    assert main(["--endpoints", shared.url("c"), "logs", task]) == 0
    output = capsys.readouterr().out.splitlines()
    assert output[0] == "=== Attempt 1 on peer b"
    assert f"--- {after_gap.dropped_lines:,} lines ({after_gap.dropped_bytes:,} bytes) were dropped." in output
    assert len(output) == len(lines) + 2


def test_purge_hides_and_deletes_logs(shared: LiveCluster, client: quorate.Client) -> None:
    task = run_on_b(shared, "logs.sync")
    assert texts(client, task)
    assert client.bulk.purge(ids=[task]).done == 1
    with pytest.raises(quorate.NotFoundError):
        texts(client, task)
    eventually(lambda: not list(shared.directory.glob(f"data/b/task-logs/{task}*")), 10.0, "the files are deleted")


@pytest.mark.parametrize(
    ("query", "status", "field"),
    [
        ("attempt=0", 400, "attempt"),
        ("attempt=2", 404, "attempt"),
        ("tail=1001", 400, "tail"),
        ("after_line=1", 400, "after_line"),
        ("peer_timeout=nan", 400, "peer_timeout"),
    ],
)
def test_invalid_query_names_the_field(shared: LiveCluster, query: str, status: int, field: str) -> None:
    task = run_on_b(shared, "builtin.echo", args=[1])
    found, problem = shared.request("a", "GET", f"/v1/tasks/{task}/logs?{query}")
    assert (found, problem["field"]) == (status, field)


def test_progress_and_follow_continue_on_another_peer_after_a_failure(
    module_cluster: LiveCluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster, gate = module_cluster, tmp_path / "gate"
    task = cluster.submit("a", "logs.gated", args=[str(gate)])
    first = eventually(lambda: cluster.task("a", task)["peer"], 10.0, "the task starts")
    reader = next(peer for peer in cluster.ids if peer != first)
    with quorate.Client([cluster.url(reader)]) as client:
        eventually(lambda: client.diagnostics.progress(task).done == 400, 10.0, "the latest progress arrives")
        assert main(["--endpoints", cluster.url(reader), "--output", "json", "task", "show", task]) == 0
        progress = json.loads(capsys.readouterr().out)["progress"]
        assert (progress["peer"], progress["total"], progress["message"]) == (first, 1_000, "resizing")
        assert "(40%)" in page(cluster, reader, f"id={task}")
        followed = client.logs(task, follow=True)
        assert [line.text for line in next(followed).lines] == ["begin 1"]

        cluster.signal(first, signal.SIGSTOP)
        assert f"Peer {first}, which keeps the log of this attempt, is unreachable" in page(
            cluster, reader, f"id={task}"
        )
        assert client.diagnostics.progress(task, "stale").status == "unreachable"
        cluster.kill(first)
        gate.touch()
        parts = list(followed)
        assert [(part.attempt, part.status) for part in parts[:2]] == [(1, "unreachable"), (2, "available")]
        assert [line.text for part in parts for line in part.lines] == ["begin 2", "end 2"]
        assert client.diagnostics.progress(task).status == "not_running"

        cluster.start(first)
        cluster.wait_until_ready()
        eventually(lambda: texts(client, task) == ["begin 1", "begin 2", "end 2"], 10.0, "the first log is back")
        assert [part.attempt for part in client.logs(task, attempt=1)] == [1]


def test_embedded_peer_captures_lines_and_still_prints_them(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    logging_config = structlog.get_config()
    cluster = LiveCluster(tmp_path, "a", CONFIG)
    record_size = TaskLogStore.record_size

    def record_size_and_context(store: TaskLogStore, log: LogId, size_bytes: int) -> None:
        peer_contexts.append(current_or_none())
        record_size(store, log, size_bytes)

    peer_contexts: list[object] = []
    monkeypatch.setattr(TaskLogStore, "record_size", record_size_and_context)
    try:
        with quorate.Peer(cluster.file, "a"), quorate.Client([cluster.url("a")]) as client:
            eventually(lambda: cluster.is_ready("a"), 30.0, "the peer is ready")
            for handler in ("logs.sync", "logs.async"):
                task = cluster.submit("a", handler)
                cluster.wait_for_task("a", task)
                printed, logged, structured, unfinished = texts(client, task)
                assert (printed, logged, unfinished) == ("<b>printed</b>", "logged 1", "unfinished")
                assert "order=7" in structured
    finally:
        structlog.configure(**logging_config)
    assert set(peer_contexts) == {None}, "the peer would log as part of the task"
    assert "\x1b[2J<b>printed</b>\n" in capsys.readouterr().out
