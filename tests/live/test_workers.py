"""Real `quorate worker` processes beside voters that have no application."""

import re
import signal
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from quorate.netsim.live.network.ports import free_ports
from quorate.node.temporary.scratch import PREFIX
from tests.live.processes import LiveCluster
from tests.live.test_tls import TLS, TlsCluster, quorate
from tests.polling import eventually

pytestmark = pytest.mark.slow

MODULE = "tests.live.worker_handlers"
BLOCKING = "tests.live.gated_handlers.blocking"
WAIT_S = 90.0


@pytest.fixture
def voter(tmp_path: Path) -> Iterator[LiveCluster]:
    with LiveCluster(tmp_path, "a").running() as cluster:
        yield cluster


def list_workers(cluster: LiveCluster, peer: str = "a") -> list[str]:
    return [member["id"] for member in cluster.view(peer)["peers"] if member["role"] == "worker"]


def run(cluster: LiveCluster, handler: str, **fields: object) -> Any:
    task = cluster.wait_for_task("a", cluster.submit("a", handler, **fields), 60)
    assert task["state"] == "succeeded", task
    return task


def start_blocking_task(cluster: LiveCluster) -> tuple[str, Path]:
    """Return a running task, and the file that gets one character for each of its starts."""
    starts = cluster.directory / "starts"
    task = cluster.submit("a", BLOCKING, args={"path": str(starts)})
    eventually(starts.exists, WAIT_S, "the task has started")
    return task, starts


def get(port: int, path: str) -> tuple[int, str]:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=15) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()
    except OSError:
        return 0, ""


@pytest.mark.fast
def test_worker_runs_tasks_and_finishes_them_before_it_leaves(voter: LiveCluster) -> None:
    voter.start_worker("w", voter.create_worker_token(), MODULE, "--set", "timeouts.shutdown_s=120")
    worker = voter.wait_for_worker("w")
    assert list_workers(voter) == [worker]
    assert run(voter, "double", args={"text": "ab"})["result"] == "2:ab2:ab"
    task, starts = start_blocking_task(voter)

    voter.signal("w", signal.SIGTERM)
    eventually(lambda: "] stopping" in voter.log("w"), WAIT_S, "the worker is stopping")
    (voter.directory / "gate").touch()

    assert voter.wait_for_exit("w", WAIT_S) == 0
    ended = voter.task("a", task)
    assert (ended["state"], ended["peer"], starts.read_text()) == ("succeeded", worker, "x")
    eventually(lambda: not list_workers(voter), WAIT_S, "the worker has left")
    assert not list((voter.directory / "scratch").iterdir())
    assert voter.request("a", "GET", "/v1/cluster/revocations")[1]["revocations"] == []


def test_task_that_outlasts_the_shutdown_is_handed_back(voter: LiveCluster) -> None:
    voter.start_worker("w", voter.create_worker_token(), MODULE, "--set", "timeouts.shutdown_s=1")
    voter.wait_for_worker("w")
    task, _ = start_blocking_task(voter)
    voter.signal("w", signal.SIGTERM)
    assert voter.wait_for_exit("w", WAIT_S) == 0
    eventually(lambda: voter.task("a", task)["state"] == "ready", WAIT_S, "the task is requeued")
    assert "raise `timeouts.shutdown_s`" in voter.log("w")


def test_killed_worker_is_removed_and_its_successor_deletes_its_files(voter: LiveCluster) -> None:
    token = voter.create_worker_token()
    voter.start_worker("old", token, MODULE)
    voter.wait_for_worker("old")
    task, starts = start_blocking_task(voter)
    (abandoned,) = (voter.directory / "scratch").glob(f"{PREFIX}*")

    voter.kill("old")
    voter.start_worker("new", token, MODULE)
    successor = voter.wait_for_worker("new")
    eventually(lambda: starts.read_text() == "xx", WAIT_S, "the task runs again")
    (voter.directory / "gate").touch()

    assert voter.wait_for_task("a", task)["peer"] == successor
    eventually(lambda: list_workers(voter) == [successor], WAIT_S, "the killed worker is removed")
    assert not abandoned.exists()


def test_worker_that_was_removed_while_frozen_joins_again(voter: LiveCluster) -> None:
    voter.start_worker("w", voter.create_worker_token(), MODULE)
    first = voter.wait_for_worker("w")
    voter.signal("w", signal.SIGSTOP)
    eventually(lambda: not list_workers(voter), WAIT_S, "the frozen worker is removed", every_s=0.2)
    voter.signal("w", signal.SIGCONT)
    second = voter.wait_for_worker("w", 2)
    assert second != first
    assert run(voter, "measure", args={"text": "a"})["peer"] == second


def test_worker_finds_an_idempotency_key_that_only_the_history_has(voter: LiveCluster) -> None:
    voter.start_worker("w", voter.create_worker_token(), MODULE)
    voter.wait_for_worker("w")
    run(voter, "forward", args={"key": "once"})

    def list_measured() -> list[Any]:
        return list(voter.request("a", "GET", "/v1/tasks?handler=measure")[1]["tasks"])

    def has_no_tombstones() -> bool:
        voter.request("a", "PUT", "/v1/kv/tick", 1)  # Tombstones expire only with a log entry.
        return 'quorate_state_bytes{kind="tombstones"} 0.0' in voter.request("a", "GET", "/metrics")[1].decode()

    eventually(lambda: list_measured()[0]["state"] == "succeeded", WAIT_S, "the child has finished")
    eventually(has_no_tombstones, WAIT_S, "the tasks have left the replicated state", every_s=0.5)
    run(voter, "forward", args={"key": "once"})
    assert len(list_measured()) == 1
    assert not list((voter.directory / "scratch").glob("*/data/history*"))


def test_worker_has_its_own_labels_and_serves_only_probes_and_metrics(voter: LiveCluster) -> None:
    (port,) = free_ports(1)
    options = ("--http", f"127.0.0.1:{port}", "--set", "labels.zone=east", "--set", "resources.gpu=1")
    voter.start_worker("w", voter.create_worker_token(), MODULE, *options)
    worker = voter.wait_for_worker("w")
    assert run(voter, "builtin.noop", requires={"gpu": 1})["peer"] == worker

    eventually(lambda: get(port, "/readyz")[0] == 200, WAIT_S, "the worker is ready")
    assert [get(port, path)[0] for path in ("/livez", "/v1/tasks", "/v1/cluster", "/ui")] == [200, 404, 404, 404]
    metrics = get(port, "/metrics")[1]
    assert re.search(r'quorate_task_run_seconds_count\{handler="builtin.noop".*\} 1.0', metrics)
    assert "quorate_tasks_finished" not in metrics  # A sum over all targets would count these tasks again.

    voter.kill("a")
    eventually(lambda: get(port, "/readyz")[0] == 503, WAIT_S, "the worker is not ready without a quorum")
    assert get(port, "/livez")[0] == 200
    voter.start("a")
    voter.wait_until_ready("a")
    assert run(voter, "measure", args={"text": "a"})["peer"] != "a"


def test_revoking_the_old_token_stops_only_its_workers(voter: LiveCluster) -> None:
    tokens = {name: voter.create_worker_token() for name in ("old", "new")}
    for name, token in tokens.items():
        voter.start_worker(name, token, MODULE)
    voter.wait_for_worker("old")
    kept = voter.wait_for_worker("new")

    token_id = tokens["old"].removeprefix("quorate_join_").partition(".")[0]
    assert voter.request("a", "DELETE", f"/v1/cluster/join-tokens/{token_id}")[0] == 204

    assert voter.wait_for_exit("old", WAIT_S) == 1
    assert "no longer accepts the join token" in voter.log("old")
    eventually(lambda: list_workers(voter) == [kept], WAIT_S, "only the other worker is left")


def test_token_admits_only_what_it_was_created_for(voter: LiveCluster) -> None:
    for_peers = voter.request("a", "POST", "/v1/cluster/join-tokens", {"role": "voter"})[1]["token"]
    voter.start_worker("w", for_peers, MODULE)
    assert voter.wait_for_exit("w", WAIT_S) == 1
    assert "this join token is not for workers" in voter.log("w")

    addresses = {"raft": "127.0.0.1:1", "http": "127.0.0.1:2"}
    body = {"token": voter.create_worker_token(), "peer_secret": "s" * 43, **addresses}
    assert voter.request("a", "POST", "/v1/cluster/join", body)[0] == 403
    assert voter.request("a", "POST", "/v1/cluster/join-tokens", {"role": "worker", "ttl": 60})[1]["field"] == "ttl"


def test_worker_with_a_broken_application_never_becomes_a_member(voter: LiveCluster) -> None:
    voter.start_worker("w", voter.create_worker_token(), "no_such_module")
    assert voter.wait_for_exit("w", WAIT_S) == 1
    assert "the worker cannot start" in voter.log("w")
    assert "no_such_module" in voter.log("w")
    assert not list_workers(voter)


def test_workers_need_neither_a_certificate_nor_the_key_of_the_ca(tmp_path: Path) -> None:
    cluster = TlsCluster(tmp_path, more=TLS)
    assert quorate(cluster, "certs", "create", str(cluster.file)).returncode == 0
    (tmp_path / "certs" / "ca.key").unlink()
    with cluster.running():
        token = cluster.create_worker_token()
        cluster.start_worker("w", token, MODULE)
        cluster.wait_for_worker("w")
        assert cluster.request_as(None, "a", "GET", "/v1/tasks")[0] == 401

        cluster.start_worker("other", token[:-4] + "AAAA", MODULE)
        assert cluster.wait_for_exit("other", WAIT_S) == 1
        assert "does not match the fingerprint" in cluster.log("other")

        leader = eventually(cluster.leader, WAIT_S)
        assert leader is not None
        cluster.kill(leader)
        survivor = min(set(cluster.ids) - {leader})
        text = "x" * 200_000  # The argument and the result are large values.
        task = cluster.wait_for_task(survivor, cluster.submit(survivor, "measure", args={"text": text}), 60)
        assert task["result"] == f"200000:{text}"
