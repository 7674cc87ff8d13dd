"""The task logs of `quorate worker`, which permanent peers keep after the worker has gone."""

import signal
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

import quorate
from tests.live import logging_handlers as handlers
from tests.live.processes import LiveCluster
from tests.live.test_task_logs import page, statuses, texts
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("worker_logs")]

ATTEMPT_BYTES = 262_144
WAIT_S = 60.0


class Worker(NamedTuple):
    name: str
    id: str


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    config = f"limits: {{task_log_attempt_bytes: {ATTEMPT_BYTES}}}\n"
    with LiveCluster(tmp_path_factory.mktemp("logs"), more=config).running() as running:
        yield running


@pytest.fixture
def client(cluster: LiveCluster) -> Iterator[quorate.Client]:
    with quorate.Client([cluster.url(peer) for peer in cluster.ids]) as client:
        yield client


@pytest.fixture
def worker(cluster: LiveCluster, request: pytest.FixtureRequest) -> Iterator[Worker]:
    name = request.node.name
    cluster.start_worker(name, cluster.create_worker_token(), handlers.__name__)
    yield Worker(name, cluster.wait_for_worker(name))
    if name in cluster.processes and cluster.processes[name].poll() is None:
        cluster.kill(name)


def submit(cluster: LiveCluster, worker: Worker, handler: str, *args: object) -> str:
    return cluster.submit("a", handler, args=args, where={"peer": worker.id})


def list_members(cluster: LiveCluster, peer: str) -> list[str]:
    return [member["id"] for member in cluster.view(peer)["peers"]]


def depart(cluster: LiveCluster, worker: Worker) -> None:
    cluster.signal(worker.name, signal.SIGTERM)
    assert cluster.wait_for_exit(worker.name) == 0
    eventually(lambda: all(worker.id not in list_members(cluster, peer) for peer in cluster.ids), WAIT_S)


def find_copies(cluster: LiveCluster, task: str) -> list[Path]:
    return list(cluster.directory.glob(f"data/*/task-logs/{task}*"))


def find_originals(cluster: LiveCluster, task: str) -> list[Path]:
    return list(cluster.directory.glob(f"scratch/*/data/task-logs/{task}*"))


def wait_for_copy(cluster: LiveCluster, task: str, number: int) -> set[str]:
    """Wait until a line of `logs.stepped` was copied, and return the peers that have it."""

    def find_holders() -> set[str]:
        try:
            return {path.parts[-3] for path in find_copies(cluster, task) if f"{number:0100}" in path.read_text()}
        except FileNotFoundError:  # The segments have rotated.
            return set()

    return eventually(find_holders, WAIT_S, f"line {number} is copied")


def test_logs_and_timeline_are_readable_after_a_departure(
    cluster: LiveCluster, client: quorate.Client, worker: Worker
) -> None:
    silent = submit(cluster, worker, "logs.noisy", 0)
    workflow = submit(cluster, worker, "logs.workflow")
    short = [submit(cluster, worker, "logs.noisy", 1) for _ in range(20)]
    cluster.wait_for_tasks("a", [silent, workflow, *short])
    noisy = submit(cluster, worker, "logs.noisy", 5_000)
    cluster.wait_for_task("a", noisy)
    depart(cluster, worker)

    assert [texts(client, task) for task in short] == [[f"{1:0100}"]] * len(short)
    assert texts(client, workflow) == ["before", "after"]
    assert statuses(client, silent) == ["empty"]
    assert not find_copies(cluster, silent)
    lines = [line for part in client.logs(noisy) for line in part.lines]
    assert (int(lines[0].text), int(lines[-1].text)) == (1, 5_000)
    assert len(lines) + sum(line.dropped_lines for line in lines) == 5_000
    status, timeline = cluster.request("b", "GET", f"/v1/tasks/{noisy}/events")
    assert status == 200
    assert [event["peer"] for event in timeline["events"] if event["kind"] == "running"] == [worker.id]
    for peer in cluster.ids:
        html = page(cluster, peer, f"id={noisy}")
        assert f"Attempt 1 on peer {worker.id}" in html
        assert f"{5_000:0100}" in html


def test_log_of_a_killed_worker_survives_the_loss_of_its_first_recipient(
    cluster: LiveCluster, client: quorate.Client, worker: Worker, tmp_path: Path
) -> None:
    task = submit(cluster, worker, "logs.stepped", str(tmp_path), 1)
    (tmp_path / "1").touch()
    wait_for_copy(cluster, task, 1)
    (tmp_path / "2").touch()  # This line does not change the size that the worker process reports.
    first = min(wait_for_copy(cluster, task, 2))
    cluster.kill(first)
    (tmp_path / "3").touch()
    wait_for_copy(cluster, task, 3)
    cluster.kill(worker.name)
    cluster.start(first)
    cluster.wait_until_ready(*cluster.ids)
    for peer in cluster.ids:
        with quorate.Client([cluster.url(peer)]) as reader:
            assert list(map(int, texts(reader, task))) == [1, 2, 3]


def test_copy_of_a_running_attempt_follows_the_rotation_of_its_segments(
    cluster: LiveCluster, client: quorate.Client, worker: Worker, tmp_path: Path
) -> None:
    task = submit(cluster, worker, "logs.stepped", str(tmp_path), 700)
    for step in range(1, 6):
        (tmp_path / str(step)).touch()
        wait_for_copy(cluster, task, step * 700)
    cluster.kill(worker.name)
    lines = [line for part in client.logs(task) for line in part.lines]
    assert (int(lines[0].text), int(lines[-1].text)) == (1, 3_500)
    assert len(lines) + sum(line.dropped_lines for line in lines) == 3_500
    assert sum(path.stat().st_size for path in find_copies(cluster, task)) <= ATTEMPT_BYTES


def test_worker_deletes_a_copied_log_whose_holder_then_decides_its_status(
    cluster: LiveCluster, client: quorate.Client, worker: Worker
) -> None:
    task = submit(cluster, worker, "logs.noisy", 1)
    wait_for_copy(cluster, task, 1)
    eventually(lambda: not find_originals(cluster, task), WAIT_S, "the worker deletes its log")
    holders = wait_for_copy(cluster, task, 1)
    assert statuses(client, task) == ["available"]
    holder = holders.pop()
    cluster.kill(holder)
    if not holders:  # On a busy machine, a late confirmation can cause a second copy.
        (part,) = client.logs(task)
        assert (part.status, part.detail.startswith(f"Peer {holder},")) == ("unreachable", True)
    cluster.start(holder)
    cluster.wait_until_ready(*cluster.ids)
    assert client.bulk.purge(ids=[task]).done == 1
    eventually(lambda: not find_copies(cluster, task), WAIT_S, "the purge deletes the copy")


def test_erasure_deletes_only_the_logs_of_purged_tasks(
    cluster: LiveCluster, client: quorate.Client, worker: Worker, tmp_path: Path
) -> None:
    running = submit(cluster, worker, "logs.stepped", str(tmp_path), 1)
    (tmp_path / "1").touch()
    wait_for_copy(cluster, running, 1)
    kept, purged = (submit(cluster, worker, "logs.noisy", 1) for _ in range(2))
    cluster.wait_for_tasks("a", [kept, purged])
    assert client.bulk.purge(ids=[purged]).done == 1
    client.operations.erase(wait=0)
    erasing = {*cluster.ids, worker.id}
    eventually(lambda: erasing.isdisjoint(client.operations.erasure().pending), WAIT_S, "the erasure ends")
    assert not find_copies(cluster, purged) + find_originals(cluster, purged)
    assert find_originals(cluster, running)
    assert statuses(client, kept) == ["available"]
