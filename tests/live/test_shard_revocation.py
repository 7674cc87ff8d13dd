"""Revocations in a sharded cluster of real processes."""

import json
import shutil
import signal
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx
import pytest

from quorate.cli.common.errors import ExitCode
from quorate.netsim.live.network.proxy import OPEN, RESET, LinkProxy
from quorate.node.http.shards.revocations import MAX_RETRY_S
from tests.live.loop_thread import LoopThread
from tests.live.secure_shards import SecureCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

PATH = "/v1/cluster/revocations"
THREE_SHARDS = {"office": "a", "north": "b", "south": "c"}


def wait_for_status(cluster: SecureCluster, peer: str, credential: str, status: int) -> None:
    eventually(lambda: cluster.status(peer, credential) == status, 30.0, f"{peer} gives {credential} status {status}")


def first_decision(cluster: SecureCluster, peer: str, credential: str) -> int:
    """Return the first status with which a starting peer accepts or rejects a credential."""
    return eventually(lambda: {200, 401} & {cluster.status(peer, credential)}, 30.0, f"{peer} decides").pop()


def pending_shards(cluster: SecureCluster, peer: str) -> list[list[str]]:
    return [entry["pending_shards"] for entry in cluster.send(peer, "GET", PATH).json()["revocations"]]


def read_to_end(stream: httpx.Response) -> None:
    """Return when the server ends the stream. Raise `httpx.ReadTimeout` if it stays open."""
    with suppress(httpx.RemoteProtocolError, httpx.ReadError):
        for line in stream.iter_lines():
            assert not line.startswith("data:")


def test_revocation_applies_in_all_shards_when_it_returns_and_ends_forwarded_streams(tmp_path: Path) -> None:
    with SecureCluster(tmp_path, THREE_SHARDS).running() as cluster, ExitStack() as stack:
        clients = [stack.enter_context(cluster.client("b", credential)) for credential in ("ci", "admin")]
        streams = [stack.enter_context(client.stream("GET", "/v1/events?namespace=south")) for client in clients]
        assert [stream.headers["Quorate-Forwarded-By"] for stream in streams] == ["b", "b"]

        body = {"tokens": ["ci"], "certificates": [(cluster.certs / "admin.pem").read_text()]}
        # The caller revokes its own certificate, in a request that is forwarded.
        result = cluster.send("c", "POST", PATH, body, credential="admin", headers={"Quorate-Shard": "office"}).json()
        assert (result["pending"], result["pending_shards"]) == ([], [])
        assert {cluster.status(peer, credential) for peer in "abc" for credential in ("ci", "admin")} == {401}
        for stream in streams:
            read_to_end(stream)
        assert pending_shards(cluster, "b") == [[], []]

        assert cluster.cli("b", "cluster", "revocations", "delete", result["revoked"][0]["id"]).returncode == 0
        assert [cluster.status(peer, "ci") for peer in "abc"] == [200] * 3
        assert pending_shards(cluster, "a") == [[]]


@pytest.mark.parametrize("outage", [signal.SIGKILL, signal.SIGSTOP])
def test_unreached_shard_is_reported_and_catches_up_after_the_sender_restarts(tmp_path: Path, outage: int) -> None:
    with SecureCluster(tmp_path, tls=False).running() as cluster:
        cluster.signal("b", outage)
        result = cluster.cli("a", "tokens", "revoke", "ci", "-o", "json")
        assert (result.returncode, json.loads(result.stdout)["pending_shards"]) == (ExitCode.UNKNOWN, ["north"])
        assert "north" in result.stderr
        cluster.kill("a")
        cluster.start("a")
        cluster.wait_until_ready("a")
        assert "north" in cluster.cli("a", "cluster", "revocations", "list", "--consistency", "stale").stdout
        if outage == signal.SIGKILL:
            cluster.start("b")
        else:
            cluster.signal("b", signal.SIGCONT)
        wait_for_status(cluster, "b", "ci", 401)
        assert pending_shards(cluster, "a") == [[]]


def test_other_members_deliver_a_revocation_when_the_link_returns_after_their_leader_died(tmp_path: Path) -> None:
    cluster, loop = SecureCluster(tmp_path, {"office": "abc", "north": "d"}, tls=False), LoopThread("link")
    link = LinkProxy(cluster.http_port["d"])
    loop.run(link.open())
    for peer in "abc":
        cluster.use_file(peer, cluster.describe().replace(f':{link.target}"', f':{link.port}"'))
    try:
        with cluster.running():
            leader = eventually(lambda: cluster.view("a")["leader"], 30.0, "the office has a leader")
            loop.run(link.apply(RESET))
            assert cluster.send(leader, "POST", PATH, {"tokens": ["ci"]}).json()["pending_shards"] == ["north"]
            cluster.kill(leader)
            assert cluster.status("d", "ci") == 200
            loop.run(link.apply(OPEN))
            wait_for_status(cluster, "d", "ci", 401)
    finally:
        loop.stop(link.close)


def test_shards_exchange_nothing_once_their_lists_are_equal(tmp_path: Path) -> None:
    def count_exchanges() -> list[str]:
        lines = [line for peer in "ab" for line in cluster.send(peer, "GET", "/metrics").text.splitlines()]
        return [line for line in lines if "revocation_exchange" in line]

    def is_quiet() -> bool:
        before = count_exchanges()
        assert pending_shards(cluster, "a") == pending_shards(cluster, "b") == [[]]
        cluster.send("a", "GET", f"/v1/tasks/{task}?wait={2 * MAX_RETRY_S:g}")
        return bool(before) and count_exchanges() == before

    with SecureCluster(tmp_path, tls=False).running() as cluster:
        task = cluster.submit("a", "builtin.noop", held=True)
        assert cluster.send("a", "POST", PATH, {"tokens": ["ci"]}).json()["pending_shards"] == []
        eventually(is_quiet, 30.0, "the shards stop exchanging revocations")


def test_deletion_does_not_undo_a_later_revocation_in_an_unreached_shard(tmp_path: Path) -> None:
    with SecureCluster(tmp_path, tls=False).running() as cluster:
        revoked = cluster.send("a", "POST", PATH, {"tokens": ["ci", "writer"]}).json()["revoked"]
        cluster.kill("b")
        for entry in revoked:
            assert cluster.send("a", "DELETE", f"{PATH}/{entry['id']}").status_code == 204
        cluster.kill("a")
        cluster.start("b")
        cluster.wait_until_ready("b")
        assert cluster.send("b", "POST", PATH, {"tokens": ["ci"]}).json()["pending_shards"] == ["office"]
        cluster.start("a")
        wait_for_status(cluster, "b", "writer", 200)
        wait_for_status(cluster, "a", "ci", 401)
        assert (cluster.status("b", "ci"), cluster.status("a", "writer")) == (401, 200)


def test_new_shard_accepts_no_credential_before_it_has_the_revocations(tmp_path: Path) -> None:
    cluster = SecureCluster(tmp_path, tls=False)
    try:
        cluster.use_file("a", cluster.describe(only=["office"], default=""))
        cluster.start("a")
        cluster.wait_until_ready("a")
        assert cluster.cli("a", "tokens", "revoke", "ci").returncode == 0
        cluster.start("b")
        wait_for_status(cluster, "b", "ci", 503)
        cluster.restart("a", cluster.describe())
        assert first_decision(cluster, "b", "ci") == 401
    finally:
        cluster.stop()


def test_shard_that_lost_its_data_fetches_the_revocations_again(tmp_path: Path) -> None:
    with SecureCluster(tmp_path, tls=False).running() as cluster:
        assert cluster.cli("a", "tokens", "revoke", "ci").returncode == 0
        cluster.kill("b")
        shutil.rmtree(tmp_path / "data" / "b")
        cluster.start("b")
        assert first_decision(cluster, "b", "ci") == 401


def test_removed_peer_can_neither_call_nor_speak_for_others_in_another_shard(tmp_path: Path) -> None:
    as_root = {"Quorate-Principal": '{"principal":"root"}'}
    with SecureCluster(tmp_path, {"office": "a", "north": "bcd"}).running() as cluster:
        assert cluster.status("a", "c", headers=as_root) == 200
        for peer, entry in [("c", "c"), ("d", "a")]:  # A peer that removes itself, and a forwarded removal.
            status, result = cluster.request(entry, "DELETE", f"/v1/cluster/peers/{peer}")
            assert (status, result.get("pending_shards")) == (200, []), result
            assert (cluster.status("a", peer), cluster.status("a", peer, headers=as_root)) == (401, 401)
        assert cluster.status("a", "b", headers=as_root) == 200
