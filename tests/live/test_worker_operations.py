"""What an operator sees and can do while real workers and non-voters come and go."""

import json
import re
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

import quorate
from quorate.cli import main
from quorate.cli.common.errors import ExitCode
from tests.live import gated_handlers as handlers
from tests.live.processes import LiveCluster
from tests.live.shards import ShardedCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

Capture = pytest.CaptureFixture[str]
TIMEOUT_S = 120.0
POLL_S = 0.25
WORKER_ID = re.compile(r"[a-z0-9-]+\.[a-z0-9]{8}\b")
REPORTS = ("/v1/health", "/readyz?verbose", "/v1/cluster/activity", "/v1/failures")
LISTS = ("/v1/cluster", "/v1/cluster/erasure", "/v1/pauses", "/metrics", "/ui/cluster")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LiveCluster]:
    with LiveCluster(tmp_path).running() as cluster:
        yield cluster


def cli(cluster: LiveCluster, *arguments: str) -> int:
    return main(["--endpoints", cluster.url("a"), "--timeout", str(TIMEOUT_S), *arguments])


def read(cluster: LiveCluster, peer: str, path: str) -> str:
    response = httpx.get(cluster.url(peer) + path, timeout=TIMEOUT_S)
    assert response.status_code in (200, 503), response.text
    return response.text


def list_members(cluster: LiveCluster, peer: str) -> list[str]:
    return sorted(member["id"] for member in cluster.view(peer)["peers"])


def find_warnings(cluster: LiveCluster, capsys: Capture) -> list[str]:
    """Return everything that reports a worker as a problem at this moment."""
    found = [text for path in REPORTS if WORKER_ID.search(text := read(cluster, "a", path))]
    found += filter(WORKER_ID.search, cluster.view("a")["unreachable"])
    page = read(cluster, "a", "/ui/cluster")
    found += re.findall(rf'class="peer bad" id="peer-{WORKER_ID.pattern}', page)
    found += WORKER_ID.findall(page.partition("Links between peers")[2])
    found += re.findall(r"\d of [4-9] online", page)
    capsys.readouterr()
    assert cli(cluster, "top") == cli(cluster, "member", "list") == 0
    printed = capsys.readouterr()
    found += re.findall(rf"cannot reach.*{WORKER_ID.pattern}|{WORKER_ID.pattern} +unreachable", printed.out)
    return found + WORKER_ID.findall(printed.err)


@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGKILL], ids=lambda signum: signum.name)
def test_worker_comes_and_goes_without_a_warning_or_a_trace(cluster: LiveCluster, capsys: Capture, signum: int) -> None:
    warnings: list[str] = []

    def watch(*expected: str) -> bool:
        warnings.extend(find_warnings(cluster, capsys))
        return sorted(member["state"] for member in cluster.view("a")["peers"]) == list(expected)

    assert cli(cluster, "cluster", "erase") == 0
    cluster.start_worker("worker", cluster.create_worker_token(), handlers.__name__, "--set", "region=east")
    eventually(lambda: watch(*["serving"] * 4), TIMEOUT_S, "the worker serves", every_s=POLL_S)
    worker = cluster.wait_for_worker("worker")
    assert cli(cluster, "cluster", "erase", "--status") == cli(cluster, "member", "drain", worker) == 0
    assert cli(cluster, "cluster", "resume", "peer", worker) == 0
    assert f'id="peer-{worker}"' in read(cluster, "a", "/ui/cluster")
    assert worker in read(cluster, "a", "/metrics")

    cluster.signal("worker", signum)
    eventually(lambda: watch(*["serving"] * 3), TIMEOUT_S, "the worker is removed", every_s=POLL_S)
    assert warnings == []
    for peer in cluster.ids:
        eventually(lambda peer=peer: worker not in list_members(cluster, peer), TIMEOUT_S)  # type: ignore[misc]  # mypy cannot infer a lambda with a default.
        assert [path for path in (*REPORTS, *LISTS) if worker in read(cluster, peer, path)] == []
        assert [line for line in cluster.log(peer).splitlines() if worker in line and "[info" not in line] == []
    capsys.readouterr()
    main(["doctor", str(cluster.file)])
    assert worker not in capsys.readouterr().out


def test_absent_nonvoters_block_no_reload_erasure_or_backup(cluster: LiveCluster, capsys: Capture) -> None:
    token = cluster.create_worker_token()
    for name in ("present", "killed"):
        cluster.start_worker(name, token, handlers.__name__)
    present, killed = map(cluster.wait_for_worker, ("present", "killed"))
    assert cli(cluster, "member", "set-role", "c", "nonvoter") == 0
    for command in (["reload"], ["restart", "true"]):
        assert cli(cluster, "cluster", *command, "--only", present) == ExitCode.REJECTED
        assert f"--only cannot name the worker '{present}'" in capsys.readouterr().err
    cluster.kill("c", "killed")
    eventually(lambda: "c" in cluster.view("a")["unreachable"], TIMEOUT_S)

    assert cli(cluster, "cluster", "reload") == 0
    printed = capsys.readouterr()
    assert re.findall(r"(\S+) +reloaded", printed.out) == ["a", "b"]
    assert "Skipping c, because this non-voter is offline" in printed.err
    assert "send them SIGHUP" in printed.err
    assert cli(cluster, "cluster", "restart", "--only", "c", "false") == 0
    assert "c  skipped" in capsys.readouterr().out
    assert cli(cluster, "snapshot", "save", str(cluster.directory / "backup")) == 0
    assert cli(cluster, "cluster", "level", "raise") == 0
    capsys.readouterr()

    assert cli(cluster, "cluster", "erase", "-o", "json") == 0
    printed = capsys.readouterr()
    assert json.loads(printed.out) == {"erased": sorted(["a", "b", present]), "pending": [], "absent": ["c"]}
    assert "have the purged values until they return: c." in printed.err
    assert killed not in printed.err
    cluster.start("c")
    with quorate.Client(cluster.url("a")) as client:
        eventually(lambda: "c" in client.operations.erasure().erased, TIMEOUT_S, every_s=POLL_S)


def test_worker_joins_the_shard_of_its_token_and_exits_if_a_restore_loses_that_token(tmp_path: Path) -> None:
    with ShardedCluster(tmp_path).running() as cluster:
        backup = str(tmp_path / "north.backup")
        assert main(["--endpoints", cluster.url("b"), "--shard", "north", "snapshot", "save", backup]) == 0
        with quorate.Client(cluster.url("a"), shard="north", timeout=TIMEOUT_S) as client:
            token = client.operations.create_join_token(role="worker").token
        cluster.start_worker("worker", token, handlers.__name__)
        worker = cluster.wait_for_worker("worker")
        assert (list_members(cluster, "a"), list_members(cluster, "b")) == (["a"], sorted(["b", worker]))
        (tmp_path / "gate").touch()
        with quorate.Client(cluster.url("a"), timeout=TIMEOUT_S) as client:
            workflow = handlers.blocking_workflow.options(namespace="north")
            client.submit(workflow, str(tmp_path / "starts")).result(TIMEOUT_S)
            assert {peer for shard in client.cluster(all_shards=True).shards for peer in shard.peers} == {"a", "b"}

        cluster.kill("b")
        # The other shard does not know the token, which must not make a worker give up.
        cluster.start_worker("new", token, handlers.__name__)
        eventually(lambda: "cannot_join" in cluster.log("new"), TIMEOUT_S, "the new worker waits")
        eventually(lambda: "HTTP status 403" in cluster.log("worker"), TIMEOUT_S, "the worker tries the other shard")
        shutil.rmtree(tmp_path / "data" / "b")
        assert main(["snapshot", "restore", backup, str(cluster.file), "b"]) == 0
        assert cluster.processes["worker"].poll() is None
        cluster.start("b")
        for name in ("worker", "new"):
            assert cluster.wait_for_exit(name, TIMEOUT_S) == ExitCode.REJECTED
            assert "quorate member join-token create --worker" in cluster.log(name).rpartition("Error:")[2]
