"""The administration commands on a sharded cluster of real processes."""

import json
import re
import shutil
import signal
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import httpx
import pytest

from quorate.cli.app import main
from quorate.netsim.live.network.ports import free_ports
from quorate.node import doctor
from quorate.node.config import load
from quorate.platforms.launcher import QUORATE_COMMAND, peer_command
from tests.live.shards import ShardedCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

TLS = "tls: {ca: certs/ca.pem, cert: 'certs/{id}.pem', key: 'certs/{id}.key'}\n"
Capture = pytest.CaptureFixture[str]


def cli(cluster: ShardedCluster, *arguments: object) -> int:
    """Run a command that contacts the peer `a` first."""
    return main(["--cluster", str(cluster.file), *map(str, arguments)])


def diagnose(file: Path, peer: str | None = None) -> dict[str, doctor.Diagnostic]:
    return {found.subject: found for found in doctor.diagnose(file, peer)}


def members(cluster: ShardedCluster, peer: str) -> list[str]:
    return sorted(member["id"] for member in cluster.view(peer)["peers"])


def replace_with_backup(cluster: ShardedCluster, peer: str, backup: Path) -> None:
    cluster.kill(peer)
    shutil.rmtree(cluster.directory / "data" / peer)
    assert main(["snapshot", "restore", str(backup), str(cluster.file_of(peer)), peer]) == 0


def test_up_lists_shards_and_doctor_passes_with_tls(tmp_path: Path) -> None:
    cluster = ShardedCluster(tmp_path, more=TLS + "principals: {client/admin: {}}\n")
    office_only = tmp_path / "office.yaml"
    office_only.write_text(cluster.describe(only=["office"]))
    assert main(["certs", "create", str(office_only)]) == main(["certs", "add", str(cluster.file)]) == 0
    with cluster.processes as processes:
        processes.start("up", [*QUORATE_COMMAND, "up", str(cluster.file)], env=cluster.environment({}))
        eventually(lambda: "Dashboard:" in cluster.log("up"), 90.0, "`quorate up` reports the cluster")
        assert re.findall("(?m)^Shard .*", cluster.log("up")) == [
            "Shard office is ready (leader: a; namespaces: all unlisted).",
            "Shard north is ready (leader: b; namespaces: north).",
        ]
        assert "Cluster live is up" in cluster.log("up")
        found = diagnose(cluster.file)
        subjects = ["shard office", "shard north", "peer a, shard map", "peer b, links to other shards"]
        assert [found[subject].level for subject in subjects] == ["ok"] * 4
        assert [item for item in found.values() if item.level == "failed"] == []
        assert processes.terminate_all(30)


def test_doctor_reports_conflicts_and_unreachable_shards(tmp_path: Path) -> None:
    with ShardedCluster(tmp_path).running() as cluster:
        assert [subject for subject in diagnose(cluster.file, "a") if "Raft at" in subject] == []
        edited = tmp_path / "edited.yaml"
        edited.write_text(cluster.describe({"north": ["north", "default"]}))
        found = diagnose(edited)["peer a, shard map"]
        assert (found.level, found.detail) == (
            "failed",
            "namespace 'default' is in shard 'office', but this file says 'north'",
        )
        cluster.submit("a", "builtin.noop", held=True)
        cluster.restart("a", edited.read_text())
        eventually(lambda: "holds data" in diagnose(edited)["peer a, shard map"].detail, 30.0, "the move is reported")

        cluster.kill("b")
        after = diagnose(edited)
        assert after["peer a, links to other shards"].level == "failed"
        assert after["peer a, links to other shards"].detail == "the peer cannot reach north"
        subjects = ["shard office", "shard north", "peer b, shard map", "peer b, links to other shards"]
        assert [after[subject].level for subject in subjects] == ["ok", "skipped", "skipped", "skipped"]


def test_doctor_skips_shard_checks_without_full_access(
    tmp_path: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    more = "tokens: {file: tokens.yaml}\nprincipals: {root: {}, shop: {namespaces: [north]}}\n"
    cluster, tokens = ShardedCluster(tmp_path, more=more), {"": ""}
    for name in ("root", "shop"):
        assert main(["tokens", "create", str(cluster.file), name]) == 0
        tokens[name] = capsys.readouterr().out.strip()
    with cluster.running():
        for name, level in (("", "skipped"), ("shop", "skipped"), ("root", "ok")):
            monkeypatch.setenv("QUORATE_TOKEN", tokens[name])
            found = diagnose(cluster.file)
            assert (found["peer b, shard map"].level, found["peer b, links to other shards"].level) == (level, level)


def test_backup_is_restored_only_into_its_own_shard(tmp_path: Path, capsys: Capture) -> None:
    backup = tmp_path / "north.backup"
    with ShardedCluster(tmp_path).running() as cluster:
        task = cluster.submit("a", "builtin.noop", namespace="north")
        cluster.wait_for_task("a", task)
        assert cli(cluster, "snapshot", "save", backup) == 1
        assert "--shard" in capsys.readouterr().err
        assert cli(cluster, "--shard", "north", "snapshot", "save", backup, "-o", "json") == 0
        assert json.loads(capsys.readouterr().out).items() >= {"cluster": "live", "shard": "north"}.items()
        assert cli(cluster, "--shard", "office", "snapshot", "save", tmp_path / "office.backup") == 0

        elsewhere = tmp_path / "elsewhere" / "cluster.yaml"
        elsewhere.parent.mkdir()
        for source, default, peer in (
            ("north", None, "a"),
            ("office", None, "b"),
            ("north", "north", "b"),
            ("north", "", "b"),
        ):
            elsewhere.write_text(cluster.describe(default=default))
            assert main(["snapshot", "restore", str(tmp_path / f"{source}.backup"), str(elsewhere), peer]) == 1
            assert f"the backup is from shard '{source}'" in capsys.readouterr().err
        assert list(elsewhere.parent.iterdir()) == [elsewhere]

        replace_with_backup(cluster, "b", backup)
        cluster.start("b")
        cluster.wait_until_ready("b")
        assert cluster.task("a", task)["state"] == "succeeded"
        assert (members(cluster, "a"), members(cluster, "b")) == (["a"], ["b"])


def test_restored_shard_does_not_take_back_a_namespace_that_has_moved(tmp_path: Path) -> None:
    backup, cluster = tmp_path / "office.backup", ShardedCluster(tmp_path)
    with cluster.running():
        assert cli(cluster, "--shard", "office", "snapshot", "save", backup) == 0
        for peer in "ab":
            cluster.restart(peer, cluster.describe({"north": ["north", "bakery"]}))
        eventually(lambda: not cluster.problems("a") and not cluster.problems("b"), 30.0, "the namespace has moved")
        cluster.use_file("a", cluster.describe())  # The operator restores the old cluster file with the backup.
        replace_with_backup(cluster, "a", backup)
        cluster.signal("b", signal.SIGSTOP)
        cluster.start("a")
        eventually(lambda: b"[+]quorum" in (cluster.request("a", "GET", "/readyz?verbose")[1] or b""), 30.0, "a leads")
        submission = {"handler": "builtin.noop", "namespace": "bakery"}
        response = cluster.send("a", "POST", "/v1/tasks", submission)
        assert (response.status_code, "the recovered shard 'office'" in response.text) == (503, True)
        cluster.signal("b", signal.SIGCONT)
        cluster.wait_until_ready("a")
        response = cluster.send("a", "POST", "/v1/tasks", submission)
        assert (response.status_code, "belongs to shard 'north'" in response.text) == (503, True)
        cluster.submit("b", "builtin.noop", namespace="bakery")
        cluster.submit("a", "builtin.noop")


def test_backup_from_before_sharding_belongs_to_the_default_shard(tmp_path: Path, capsys: Capture) -> None:
    backup, cluster = tmp_path / "unsharded.backup", ShardedCluster(tmp_path)
    cluster.use_file("a", cluster.describe(only=["office"], default=""))
    with cluster.processes:
        cluster.start("a")
        cluster.wait_until_ready("a")
        task = cluster.submit("a", "builtin.noop", held=True)
        assert cli(cluster, "snapshot", "save", backup) == 0
        assert main(["snapshot", "restore", str(backup), str(cluster.file), "b"]) == 1
        assert "restore it on a peer of the default shard" in capsys.readouterr().err
        cluster.files = {}
        replace_with_backup(cluster, "a", backup)
        cluster.start()
        cluster.wait_until_ready()
        assert cluster.task("b", task)["state"] == "held"


def test_recover_counts_only_its_shard_and_can_start_without_the_others(tmp_path: Path, capsys: Capture) -> None:
    with ShardedCluster(tmp_path, {"office": "ab", "north": "cd"}).running() as cluster:
        task = cluster.submit("c", "builtin.noop", namespace="north", held=True)
        cluster.kill("c", "d")
        assert main(["recover", str(cluster.file), "c", "--yes"]) == 0
        assert "other peers of shard north" in capsys.readouterr().out
        cluster.submit("a", "builtin.noop")
        cluster.kill("a", "b")
        cluster.processes.start("c", [*cluster.command("c"), "--bootstrap"], env=cluster.environment({}))
        cluster.wait_until_ready("c")
        assert cluster.task("c", task)["state"] == "held"
        shutil.rmtree(tmp_path / "data" / "d")
        cluster.start("d")
        cluster.wait_until_ready("d")
        cluster.submit("d", "builtin.noop", namespace="north")


@pytest.mark.parametrize(("shard", "namespace"), [("north", "north"), ("office", "default")])
def test_new_peers_serve_a_shard_only_after_a_recovery(tmp_path: Path, shard: str, namespace: str) -> None:
    cluster = ShardedCluster(tmp_path, {"office": "a", "north": "bc"})
    cluster.shards["north"] = "b"
    old, other = ("b", "a") if shard == "north" else ("a", "b")
    for peer in "ab":
        cluster.use_file(peer, cluster.describe())
    cluster.shards[shard] = "c"
    cluster.use_file("c", cluster.describe())

    def call(peer: str, action: str, **body: object) -> httpx.Response:
        return cluster.send(peer, "POST", f"/v1/locks/till/{action}?namespace={namespace}", {"owner": peer, **body})

    with ExitStack() as stack:
        stack.callback(cluster.stop)
        cluster.start("a", "b")
        cluster.wait_until_ready("a", "b")
        fence = call(old, "acquire", ttl=600).json()["fence"]
        cluster.restart(other, cluster.describe())
        cluster.start("c")
        for peer in ("c", other):
            eventually(partial(reports_replacement, cluster, peer), 30.0, f"{peer} reports the second group")
        assert call("c", "acquire", ttl=600).json()["type"].endswith("wrong_shard")
        assert call(old, "renew").status_code == 200

        cluster.kill("c")
        assert main(["recover", str(cluster.file_of("c")), "c", "--yes"]) == 0
        cluster.start("c")
        cluster.wait_until_ready("c")
        assert call("c", "acquire", ttl=600).json()["fence"] > fence + (1 << 40)
        eventually(partial(reports_replacement, cluster, old), 30.0, "the old group stops")
        assert call(old, "renew").json()["type"].endswith("wrong_shard")
        eventually(lambda: not cluster.problems(other) + cluster.problems("c"), 30.0, "the problems are resolved")


def reports_replacement(cluster: ShardedCluster, peer: str) -> bool:
    with suppress(httpx.TransportError):
        return any("quorate recover" in problem for problem in cluster.problems(peer))
    return False


def test_peer_joins_the_shard_of_its_token_and_member_commands_find_it(tmp_path: Path, capsys: Capture) -> None:
    with ShardedCluster(tmp_path).running() as cluster:
        assert cli(cluster, "--shard", "north", "member", "join-token", "create", "-o", "json") == 0
        created = json.loads(capsys.readouterr().out)
        file = tmp_path / "new" / "cluster.yaml"
        join = ["--token", created["token"], "--dir", str(file.parent), "--id", "n", "--no-start"]
        raft, http = free_ports(2)
        join += ["--raft", f"127.0.0.1:{raft}", "--http", f"127.0.0.1:{http}"]
        assert main(["peer", "--join", cluster.url("a"), *join]) == 1
        assert "this peer is in shard 'office'" in capsys.readouterr().err
        assert main(["peer", "--join", created["url"], *join]) == 0
        assert load(file).shard_map == load(cluster.file).shard_map
        cluster.processes.start("n", peer_command(file, "n"), env=cluster.environment({}))
        cluster.http_port["n"] = http
        cluster.wait_until_ready("n")
        assert cluster.send("n", "POST", "/v1/tasks", {"handler": "builtin.noop"}).headers["Quorate-Shard"] == "office"

        assert cli(cluster, "member", "set-role", "n", "voter") == 1  # The peer `a` cannot know the shard of `n`.
        assert cli(cluster, "member", "add", "z") == 1
        assert capsys.readouterr().err.count("Select a shard") == 2
        assert cli(cluster, "--shard", "north", "member", "set-role", "n", "voter") == 0
        assert cli(cluster, "member", "drain", "b") == cli(cluster, "cluster", "resume", "peer", "b") == 0
        assert (members(cluster, "a"), members(cluster, "b")) == (["a"], ["b", "n"])
        assert cli(cluster, "--shard", "north", "member", "remove", "n") == 0


def restart_peers(cluster: ShardedCluster, run: Callable[..., int]) -> list[str]:
    """Run `quorate cluster restart` with a command that asks this process to restart a peer. Return their order."""
    requests, restarted = cluster.directory / "requests", list[str]()
    requests.write_text("")

    def serve_until_done() -> bool:
        for peer in requests.read_text().split()[len(restarted) :]:
            cluster.kill(peer)
            cluster.start(peer)
            restarted.append(peer)
        return command.done()

    program = f"import sys; print(sys.argv[1], file=open({str(requests)!r}, 'a'), flush=True)"
    with ThreadPoolExecutor(1) as pool:
        command = pool.submit(run, "--ready-timeout", "30", "--", sys.executable, "-c", program, "{peer}")
        eventually(serve_until_done, 100.0, "the rolling restart ends")
    assert command.result() == 0
    return restarted


@pytest.mark.timeout(200)
def test_rolling_restart_adds_shards_and_then_covers_all_or_some_of_them(tmp_path: Path) -> None:
    cluster = ShardedCluster(tmp_path, {"office": "ab", "north": "cd"})
    old_file = tmp_path / "old.yaml"
    old_file.write_text(cluster.describe(only=["office"], default=""))
    cluster.files = dict.fromkeys("ab", old_file)
    with cluster.processes:
        cluster.start("a", "b")
        cluster.wait_until_ready("a", "b")
        cluster.files = {}
        cluster.start("c", "d")

        def convert(*arguments: str) -> int:
            return main(["--cluster", str(old_file), "cluster", "restart", *arguments])

        assert sorted(restart_peers(cluster, convert)) == ["a", "b"]
        cluster.wait_until_ready()
        restart = partial(cli, cluster, "cluster", "restart")
        order = restart_peers(cluster, restart)
        assert (sorted(order[:2]), sorted(order[2:])) == (["c", "d"], ["a", "b"])
        assert sorted(restart_peers(cluster, partial(restart, "--shard", "north"))) == ["c", "d"]
        assert restart_peers(cluster, partial(restart, "--only", "c")) == ["c"]
        assert restart("--only", "c,z", "--", "true") == 1
