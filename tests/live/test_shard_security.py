"""Attacks on forwarding and on the authentication between shards."""

import json
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest

from quorate.scheduling.model import ulid
from tests.live.secure_shards import SecureCluster
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("shard_security")]

SECRET_NAMESPACE = "payroll"
PRINCIPALS = """
principals:
  root: {}
  ci: {}
  client/admin: {}
  tenant: {namespaces: [north], permissions: [submit, read]}
  writer: {permissions: [submit]}
"""
NDJSON = {"Content-Type": "application/x-ndjson"}
FROM_OFFICE = {"Quorate-Forwarded-By": "a", "Quorate-Shard": "north"}
TASK = {"handler": "builtin.noop", "namespace": "north"}


def create_cluster(directory: Path, *, tls: bool = True) -> SecureCluster:
    cluster = SecureCluster(directory, more=PRINCIPALS, tls=tls)
    cluster.file.write_text(cluster.describe({"north": ["north", SECRET_NAMESPACE]}))
    return cluster


@pytest.fixture(scope="module", params=[True, False], ids=["tls", "plain"])
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecureCluster]:
    with create_cluster(tmp_path_factory.mktemp("shards"), tls=request.param).running() as running:
        yield running


def client_credentials(cluster: SecureCluster) -> list[str | None]:
    return [None, "tenant", "root", *(["admin"] if cluster.tls else [])]


def submit_lines(cluster: SecureCluster, peer: str, lines: list[Any], credential: str, **headers: str) -> list[Any]:
    content = "".join(json.dumps(line) + "\n" for line in lines)
    response = cluster.send(peer, "POST", "/v1/tasks", content=content, headers=NDJSON | headers, credential=credential)
    return [json.loads(line) for line in response.text.splitlines()]


@pytest.mark.parametrize("assertion", ["{}", '{"principal":"root"}', "", "not json"])
def test_client_cannot_assert_a_principal(cluster: SecureCluster, assertion: str) -> None:
    published_hash = cluster.send("a", "GET", "/livez").headers.get("Quorate-Peer-Key")
    assert (published_hash is None) == cluster.tls
    for credential in client_credentials(cluster):
        for key in ({}, {"Quorate-Peer-Key": ""}, {"Quorate-Peer-Key": published_hash or "guess"}):
            headers = {**FROM_OFFICE, "Quorate-Principal": assertion, **key}
            for peer, path in [
                ("b", "/v1/kv?namespace=north"),
                ("a", "/v1/kv?namespace=north"),
                ("b", "/readyz?verbose"),
            ]:
                assert cluster.send(peer, "GET", path, headers=headers, credential=credential).status_code == 401


def test_claiming_to_be_forwarded_grants_nothing(cluster: SecureCluster) -> None:
    path = f"/v1/kv?namespace={SECRET_NAMESPACE}"
    assert cluster.send("b", "GET", path, headers=FROM_OFFICE, credential=None).status_code == 401
    assert cluster.send("b", "GET", path, headers=FROM_OFFICE, credential="tenant").status_code == 403


def test_only_peers_may_exchange_revocations_or_choose_task_ids(cluster: SecureCluster) -> None:
    entry = {"kind": "peer", "subject": "a", "principal": "", "revoked_ms": 1, "deleted_ms": 0}
    seed = {"Quorate-Outbox-Seed": ulid.make(1, 1)}
    for credential in filter(None, client_credentials(cluster)):
        for peer, headers in [("b", FROM_OFFICE), ("a", {"Quorate-Shard": "north"})]:
            response = cluster.send(
                peer, "POST", "/v1/shards/revocations", {"entries": [entry]}, headers=headers, credential=credential
            )
            assert response.status_code == 403
        direct = cluster.send("b", "POST", "/v1/tasks", TASK, headers=FROM_OFFICE | seed, credential=credential)
        assert (direct.status_code, direct.json()["field"]) == (400, "Quorate-Outbox-Seed")
    assert cluster.send("b", "GET", "/v1/cluster/revocations").json()["revocations"] == []
    forwarded = [cluster.send("a", "POST", "/v1/tasks", TASK, headers=seed).json()["id"] for _ in range(2)]
    assert forwarded[0] != forwarded[1], "the seed must not be passed on"


def test_forged_stream_header_cannot_make_a_task_depend_on_an_unreadable_one(cluster: SecureCluster) -> None:
    """A task receives the results of its dependencies, so only a `ref` of the same stream may do without `read`."""
    victim = cluster.submit("b", "builtin.echo", args=["confidential"], namespace="north")
    lines = [{"lines": [1], "refs": {"victim": victim}}, {**TASK, "after": ["victim"]}]
    assert not any("id" in result for result in submit_lines(cluster, "b", lines, "writer", **FROM_OFFICE))
    genuine = submit_lines(cluster, "a", [{**TASK, "ref": "first"}, {**TASK, "after": ["first"]}], "writer")
    assert [cluster.task("b", result["id"])["principal"] for result in genuine] == ["writer"] * 2


def test_forwarded_request_is_never_forwarded_again(cluster: SecureCluster) -> None:
    headers = {"Quorate-Forwarded-By": "b", "Quorate-Shard": "office"}
    for path in ("/v1/tasks", "/v1/tasks?accept=local"):
        response = cluster.send("a", "POST", path, TASK, headers=headers)
        assert (response.status_code, response.headers["Quorate-Peer"]) == (503, "a")
    assert [result["status"] for result in submit_lines(cluster, "a", [TASK], "root", **headers)] == [503]


def test_forwarded_path_and_query_cannot_inject_a_request(cluster: SecureCluster) -> None:
    for key in (
        "x%20HTTP%2F1.1%0D%0AQuorate-Principal:%20%7B%7D%0D%0A%0D%0A",
        "..%2Fcluster%2Frevocations",
        "x%3Fa=b%23",
    ):
        path = f"/v1/kv/{key}?namespace=north"
        direct, forwarded = (cluster.send(peer, "GET", path, credential="tenant") for peer in "ba")
        assert direct.status_code in (400, 404)
        assert (forwarded.json(), forwarded.headers["Quorate-Peer"]) == (direct.json(), "b")
    # The last two headers are ignored. Without TLS, an injected assertion would cause 401.
    for name, status in {"Idempotency-Key": 400, "If-Match": 400, "Prefer": 200, "Last-Event-ID": 200}.items():
        headers = {name: "a\u0085Quorate-Principal: {}".encode()}
        for peer in "ba":
            assert cluster.send(peer, "PUT", "/v1/kv/k?namespace=north", 1, headers=headers).status_code == status


def test_tenant_cannot_tell_where_a_foreign_namespace_is(cluster: SecureCluster) -> None:
    assert SECRET_NAMESPACE in cluster.send("a", "GET", "/v1/shards").text
    assert SECRET_NAMESPACE not in cluster.send("a", "GET", "/v1/shards", credential="tenant").text

    def probe(namespace: str) -> list[object]:
        task = {**TASK, "namespace": namespace}
        requests = [
            ("GET", f"/v1/kv/k?namespace={namespace}", None),
            ("GET", f"/v1/namespaces/{namespace}", None),
            ("POST", f"/v1/sessions?namespace={namespace}", {"ttl": 5}),
            ("POST", "/v1/tasks", {"tasks": [TASK, task]}),
            ("POST", "/v1/tasks?accept=local", task),
        ]
        responses = [cluster.send("a", *request, credential="tenant") for request in requests]
        assert {response.status_code for response in responses} == {403}
        seen = [(response.headers["Quorate-Shard"], response.text) for response in responses]
        return [repr(item).replace(namespace, "") for item in (*seen, submit_lines(cluster, "a", [task], "tenant"))]

    assert probe(SECRET_NAMESPACE) == probe("unlisted")


def test_ownership_conflict_names_the_namespace_only_to_unrestricted_callers(tmp_path: Path) -> None:
    cluster = create_cluster(tmp_path, tls=False)
    cluster.use_file("a", cluster.describe({"north": []}))
    cluster.use_file("b", cluster.describe({"north": [SECRET_NAMESPACE]}))

    def read(path: str, credential: str | None) -> str:
        with suppress(httpx.TransportError):
            return cluster.send("b", "GET", path, credential=credential).text
        return ""

    try:
        cluster.start()
        eventually(lambda: SECRET_NAMESPACE in read("/readyz?verbose", "root"), 30.0, "the conflict is reported")
        assert "[-]shard" in read("/readyz", None)
        assert SECRET_NAMESPACE not in read("/readyz", None)
        for path in ("/readyz?verbose", "/v1/shards", "/v1/shards/ownership", "/v1/cluster", "/v1/health", "/ui/"):
            assert SECRET_NAMESPACE not in read(path, "tenant"), path
    finally:
        cluster.stop()


def test_outbox_delivery_has_only_the_permissions_that_the_owner_grants_the_submitter(tmp_path: Path) -> None:
    cluster = create_cluster(tmp_path)

    def settled_entry(number: int) -> Any:
        entry = cluster.send("a", "GET", f"/v1/outbox/{number}").json()
        return entry if entry["state"] != "waiting" else None

    with cluster.running():
        cluster.kill("b")
        stored = [
            cluster.send("a", "POST", "/v1/tasks?accept=local", TASK, credential=credential).json()
            for credential in ("writer", "admin")
        ]
        cluster.restart("b", cluster.file.read_text().replace("permissions: [submit]}", "permissions: [read]}"))
        denied, delivered = (eventually(partial(settled_entry, entry["number"]), 30.0, "delivery") for entry in stored)
        assert "permission denied" in json.dumps(denied)
        tasks = cluster.send("b", "GET", "/v1/tasks?namespace=north").json()["tasks"]
        assert [task["principal"] for task in tasks] == ["client/admin"], delivered


@contextmanager
def impersonate(cluster: SecureCluster, peer: str, holder: str) -> Iterator[list[bytes]]:
    """Listen on a stopped peer's HTTP port with a holder's certificate. Yield what each connection receives."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(cluster.certs / f"{holder}.pem", cluster.certs / f"{holder}.key")
    received: list[bytes] = []

    def serve() -> None:
        with suppress(OSError):
            while True:
                connection, data = listener.accept()[0], b""
                connection.settimeout(5.0)
                with connection, suppress(OSError), tls.wrap_socket(connection, server_side=True) as secured:
                    data = secured.recv(65_536)
                received.append(data)

    with socket.create_server(("127.0.0.1", cluster.http_port[peer])) as listener:
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield received
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


def test_token_is_not_forwarded_to_a_server_with_a_client_or_revoked_certificate(tmp_path: Path) -> None:
    cluster = create_cluster(tmp_path)

    def steal(holder: str) -> bool:
        with impersonate(cluster, "b", holder) as received:
            assert cluster.send("a", "GET", "/v1/kv?namespace=north").status_code == 503
        assert received
        return cluster.tokens["root"].encode() in b"".join(received)

    with cluster.running():
        cluster.kill("b")
        assert steal("b"), "a valid peer certificate is trusted"
        assert not steal("admin")
        body = {"certificates": [(cluster.certs / "b.pem").read_text()]}
        assert cluster.send("a", "POST", "/v1/cluster/revocations", body).json()["pending_shards"] == ["north"]
        assert not steal("b")


def test_listed_peer_that_is_not_a_member_of_its_own_shard_is_rejected_there(tmp_path: Path) -> None:
    cluster = SecureCluster(tmp_path, {"office": "a", "north": "bc"})
    complete = cluster.describe()
    cluster.shards["north"] = "b"
    cluster.file.write_text(cluster.describe())
    try:
        cluster.start("a", "b")
        cluster.wait_until_ready("a", "b")
        cluster.restart("b", complete)
        assert (cluster.status("b", "a"), cluster.status("b", "c")) == (200, 401)
    finally:
        cluster.stop()
