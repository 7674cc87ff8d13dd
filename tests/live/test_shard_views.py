"""The status, the listings and the dashboard of a sharded cluster of real processes."""

import json
import re
import signal
from base64 import urlsafe_b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from html import unescape
from pathlib import Path
from typing import Any

import httpx
import msgspec
import pytest

import quorate
from quorate.api.types import DEFAULT_PAGE_SIZE
from quorate.node.http.settings import HttpLimits
from quorate.scheduling.model.shards import derive_tag
from tests.live.secure_shards import SecureCluster
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("shard_views")]

NAMESPACES = ("default", "north", "south")
PRINCIPALS = "principals: {root: {}, tenant: {namespaces: [north]}}\n"
PAGES = ("overview", "tasks", "queues", "schedules", "locks", "breakers", "cluster", "reconciliation")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecureCluster]:
    shards = {"office": "a", "north": "b", "south": "c"}
    with SecureCluster(tmp_path_factory.mktemp("views"), shards, PRINCIPALS, tls=False).running() as running:
        for namespace in NAMESPACES:
            hold(running, namespace, "fixture")
        yield running


@contextmanager
def frozen(cluster: SecureCluster, *peers: str) -> Iterator[None]:
    for peer in peers:
        cluster.signal(peer, signal.SIGSTOP)
    try:
        yield
    finally:
        for peer in peers:
            cluster.signal(peer, signal.SIGCONT)
        cluster.wait_until_ready()


def hold(cluster: SecureCluster, namespace: str, queue: str, **fields: object) -> str:
    return cluster.submit("a", "builtin.echo", namespace=namespace, queue=queue, held=True, **fields)


def get(cluster: SecureCluster, peer: str, path: str, **options: Any) -> Any:
    response = cluster.send(peer, "GET", path, **options)
    assert response.status_code == 200, response.text
    return response.json()


def states(cluster: SecureCluster, peer: str = "a") -> dict[str, str]:
    return {shard["name"]: shard["state"] for shard in get(cluster, peer, "/v1/cluster")["shards"]}


def read_pages(cluster: SecureCluster, path: str, cursor: str | None = None, peers: str = "abc") -> list[Any]:
    """Follow a listing to its end, with each page from another peer."""
    pages: list[Any] = []
    while not pages or cursor:
        pages.append(get(cluster, peers[len(pages) % len(peers)], path + (f"&cursor={cursor}" if cursor else "")))
        cursor = pages[-1]["cursor"]
    return pages


def ids(pages: list[Any], field: str = "tasks") -> list[str]:
    return [item["id"] for page in pages for item in page[field]]


def count_requests(cluster: SecureCluster, peer: str) -> float:
    lines = cluster.send(peer, "GET", "/metrics").text.splitlines()
    counted = [line for line in lines if re.match(r'quorate_http_requests_total.*"(cluster|list|namespaces)"', line)]
    return sum(float(line.split()[-1]) for line in counted)


def test_counts_cover_all_shards(cluster: SecureCluster) -> None:
    assert get(cluster, "b", "/v1/tasks?queue=fixture&counts=true&limit=1")["counts"]["tasks"] == {"held": 3}
    assert get(cluster, "b", "/v1/tasks?queue=fixture&total=true&limit=1")["total"] == 3


def test_status_describes_every_shard(cluster: SecureCluster) -> None:
    status = get(cluster, "b", "/v1/cluster")
    assert (status["shard"], [peer["id"] for peer in status["peers"]]) == ("north", ["b"])
    found = [(shard["name"], shard["state"], shard["leader"], shard["online"]) for shard in status["shards"]]
    assert found == [("north", "ok", "b", ["b"]), ("office", "ok", "a", ["a"]), ("south", "ok", "c", ["c"])]
    assert status["shards"][2]["namespaces"] == ["south"]
    assert all(shard["tasks"]["held"] for shard in status["shards"])
    selected = get(cluster, "b", "/v1/cluster", headers={"Quorate-Shard": "south"})
    assert [shard["name"] for shard in selected["shards"]] == ["south"]


def test_requests_for_one_shard_contact_no_other(cluster: SecureCluster) -> None:
    before = count_requests(cluster, "c")
    for path in ("/v1/cluster?local", "/v1/tasks?namespace=default", "/ui/locks", "/ui/tasks?shard=office"):
        assert cluster.send("a", "GET", path).status_code == 200
    get(cluster, "a", "/v1/tasks", headers={"Quorate-Shard": "office"})
    assert cluster.cli("a", "member", "list").returncode == 0
    assert count_requests(cluster, "c") == before
    states(cluster)
    assert count_requests(cluster, "c") == before + 1


def test_tenant_sees_nothing_of_other_namespaces(cluster: SecureCluster) -> None:
    shards = get(cluster, "a", "/v1/cluster", credential="tenant")["shards"]
    assert [(s["name"], s["namespaces"], s["tasks"]) for s in shards] == [("north", ["north"], {}), ("office", [], {})]
    listed = get(cluster, "a", "/v1/namespaces", credential="tenant")["namespaces"]
    assert [namespace["name"] for namespace in listed] == ["north"]
    for path in ("/v1/tasks", "/v1/queues", "/v1/schedules"):
        assert cluster.send("a", "GET", path, credential="tenant").status_code == 403
    cluster.send("a", "GET", "/ui/overview")  # The dashboard remembers the namespaces that it shows to an operator.
    for name in ("overview", "tasks", "queues", "locks"):
        page = cluster.send("a", "GET", f"/ui/{name}", credential="tenant")
        assert (page.status_code, "south" in page.text) == (200, False)
    page = cluster.send("a", "GET", "/ui/tasks?namespace=south", credential="tenant")
    assert (page.status_code, "shard south" in page.text) == (403, False)


@pytest.mark.parametrize("limit", [1, 4, 100])
def test_task_list_is_merged_newest_first(cluster: SecureCluster, limit: int) -> None:
    queue = f"merged-{limit}"
    submitted = [hold(cluster, NAMESPACES[at], queue) for at in (0, 1, 1, 1, 1, 1, 2, 0, 2, 1, 0, 0)]
    cluster.send("a", "POST", f"/v1/tasks/{submitted[2]}/cancel")
    first = get(cluster, "c", f"/v1/tasks?queue={queue}&limit={limit}")
    for namespace in NAMESPACES:
        hold(cluster, namespace, queue)  # A listing that has begun omits later submissions.
    rest = read_pages(cluster, f"/v1/tasks?queue={queue}&limit={limit}", first["cursor"]) if first["cursor"] else []
    assert ids([first, *rest]) == submitted[::-1]
    assert {len(page["tasks"]) for page in [first, *rest]} == {min(limit, len(submitted))}
    assert first["unreachable_shards"] == {}
    assert ids(read_pages(cluster, f"/v1/tasks?queue={queue}&state=cancelled")) == [submitted[2]]


def test_merged_page_respects_the_byte_limit(cluster: SecureCluster) -> None:
    submitted = [hold(cluster, "south", "large") for _ in range(2)]
    submitted += [hold(cluster, NAMESPACES[at % 3 > 0], "large", args=["x" * 62_500]) for at in range(120)]
    pages = read_pages(cluster, "/v1/tasks?queue=large")
    assert ids(pages) == submitted[::-1]
    assert max(len(msgspec.json.encode(page["tasks"])) for page in pages) <= HttpLimits().page_bytes


def test_other_listings_are_merged(cluster: SecureCluster) -> None:
    for name in ("x", "y"):
        for namespace in NAMESPACES:
            schedule = {"rule": "0 0 1 1 *", "task": {"handler": "builtin.noop"}}
            cluster.send("a", "PUT", f"/v1/schedules/{name}?namespace={namespace}", schedule).raise_for_status()
    hold(cluster, "outlet", "other")
    for field in ("schedules", "queues", "namespaces"):
        paged, whole = [
            [(item.get("namespace", ""), item["name"]) for page in read_pages(cluster, path) for item in page[field]]
            for path in (f"/v1/{field}?limit=2", f"/v1/{field}?consistency=stale")
        ]
        assert paged == whole == sorted(set(whole))
        assert {namespace or name for namespace, name in whole} >= set(NAMESPACES)


def test_client_follows_a_merged_cursor(cluster: SecureCluster) -> None:
    names = [f"tenant-{number:03}" for number in range(DEFAULT_PAGE_SIZE)]
    batch = [{"handler": "builtin.noop", "namespace": name, "held": True} for name in names]
    cluster.send("a", "POST", "/v1/tasks", {"tasks": batch}).raise_for_status()
    with quorate.Client(cluster.url("b"), token=cluster.tokens["root"]) as client:
        assert {namespace.name for namespace in client.namespaces.list()} >= {*names, *NAMESPACES}


@pytest.mark.parametrize(
    "cursor",
    [[{}, {}], [{"????": 1}, {}], [{derive_tag("north"): -1}, {}], [{derive_tag("north"): 2**63}, {}], [1], "text"],
)
def test_forged_cursor_is_rejected(cluster: SecureCluster, cursor: object) -> None:
    for text in (urlsafe_b64encode(msgspec.msgpack.encode(cursor)).decode(), "é", "A", ""):
        response = cluster.send("a", "GET", "/v1/tasks", params={"cursor": text})
        assert (response.status_code, response.json()["field"]) == (400, "cursor")


def test_invalid_filter_is_rejected(cluster: SecureCluster) -> None:
    assert cluster.send("a", "GET", "/v1/tasks?state=asleep").json()["field"] == "state"


def test_frozen_shard_is_marked_everywhere(cluster: SecureCluster) -> None:
    submitted = [hold(cluster, namespace, "frozen") for namespace in NAMESPACES * 2]
    path = "/v1/tasks?queue=frozen&limit=1"
    first = get(cluster, "a", path)
    with frozen(cluster, "c"):
        assert states(cluster) == {"north": "ok", "office": "ok", "south": "unreachable"}
        second = get(cluster, "a", f"{path}&cursor={first['cursor']}")
        status = cluster.cli("a", "status")
        assert (status.returncode, bool(re.search(r"south +unreachable +c +south", status.stdout))) == (0, True)
        listing = cluster.cli("a", "task", "list", "--queue", "frozen", "-o", "json")
        assert (listing.returncode, len(json.loads(listing.stdout))) == (0, 4)
        assert listing.stderr.startswith("Warning: ")
        assert "south (unreachable)" in listing.stderr
        assert "shard south: unreachable" in cluster.cli("a", "top").stdout
        with (
            quorate.Client(cluster.url("a"), token=cluster.tokens["root"]) as client,
            pytest.warns(quorate.IncompleteListWarning) as caught,
        ):
            assert len(list(client.tasks(queue="frozen"))) == 4
        assert [vars(warning.message)["shards"] for warning in caught] == [{"south": "unreachable"}]
        for page in ("tasks", "locks?shard=south", f"task?id={submitted[2]}"):
            assert "Shard south is unreachable" in cluster.send("a", "GET", f"/ui/{page}").raise_for_status().text
    rest = [second, *read_pages(cluster, path, second["cursor"])]
    assert ids([first, *rest]) == [submitted[at] for at in (5, 4, 3, 1, 0)]
    assert all(page["unreachable_shards"] == {"south": "unreachable"} for page in rest)
    eventually(lambda: set(states(cluster).values()) == {"ok"}, 30.0, "the shard is available again")


def post_form(client: httpx.Client, html: str, action: str, **fields: Any) -> httpx.Response:
    """Submit the first form for an action with its hidden fields."""
    url, form = re.findall(rf'action="({action}[^"]*)"(.*?)</form>', html, re.S)[0]
    for name, value in re.findall(r'"hidden" name="(\w+)" value="([^"]*)"', form):
        fields.setdefault(name, []).append(unescape(value))
    return client.post(f"/ui/{unescape(url)}", data=fields, follow_redirects=True)


def test_dashboard_shows_and_changes_other_shards(cluster: SecureCluster) -> None:
    tasks = [hold(cluster, namespace, "pages") for namespace in NAMESPACES * 2]
    hold(cluster, "unassigned", "other")
    cluster.send("a", "POST", "/v1/locks/till/acquire?namespace=south", {"owner": "ann", "ttl": 300})
    with cluster.client("b", "root") as client:
        for name in PAGES:
            for query in ("", "?shard=south", "?namespace=default"):
                assert "<option>unassigned<" in client.get(f"/ui/{name}{query}").raise_for_status().text.replace(
                    " selected", ""
                )
        assert ["till" in client.get(url).text for url in ("/ui/locks", "/ui/locks?shard=south")] == [False, True]
        post_form(client, client.get(f"/ui/task?id={tasks[2]}&namespace=default").text, "change-task")
        assert cluster.wait_for_task("c", tasks[2])["state"] == "succeeded"
        listing = client.get("/ui/tasks?queue=pages").text
        assert re.findall(r'<tr id="task-(\w+)"', listing) == tasks[::-1]
        url = re.findall(r'action="(confirm-tasks[^"]*)"', listing)[0]
        for scope, selected, count in (("selected", tasks[:2], 2), ("matching", [], 3)):
            fields = {"action": f"cancel:{scope}", "id": selected, "csrf": client.cookies["quorate_csrf"]}
            confirmation = client.post(f"/ui/{url}", data=fields).text
            assert f"Cancelled {count} tasks." in post_form(client, confirmation, "change-tasks").text
    assert {cluster.task("a", task)["state"] for task in tasks if task != tasks[2]} == {"cancelled"}


def test_state_follows_the_majority_of_a_shard(tmp_path: Path) -> None:
    with SecureCluster(tmp_path, {"office": "a", "north": "bcd"}).running() as cluster:
        tasks = [hold(cluster, namespace, "default") for namespace in ("north", "default")]
        contacted = cluster.send("a", "GET", f"/v1/tasks/{tasks[0]}").headers["Quorate-Peer"]
        survivor, other = (peer for peer in "bcd" if peer != contacted)
        cluster.signal(contacted, signal.SIGSTOP)
        for peer in (survivor, other):
            eventually(lambda: cluster.view(peer)["leader"] in (survivor, other), 30.0, "the shard has a leader")  # noqa: B023
        assert ids(read_pages(cluster, "/v1/tasks?limit=9", peers="a")) == tasks[::-1]

        cluster.kill(contacted, other)
        eventually(lambda: states(cluster)["north"] == "no_quorum", 30.0, "the shard has lost its quorum")
        for peer in ("a", survivor):
            for query, expected in (("", tasks[1:]), ("?consistency=stale", tasks[::-1])):
                page = get(cluster, peer, f"/v1/tasks{query}")
                assert (ids([page]), page["unreachable_shards"]) == (expected, {"north": "no_quorum"})
        assert f"Peer {survivor} of shard north has no quorum" in cluster.send("a", "GET", "/ui/locks?shard=north").text

        cluster.kill("a")
        status = json.loads(cluster.cli(survivor, "status", "-o", "json").stdout)
        assert [shard["state"] for shard in status["shards"]] == ["no_quorum", "unreachable"]
        assert cluster.send(survivor, "GET", "/v1/tasks").status_code == 503
        for name in PAGES:
            assert cluster.send(survivor, "GET", f"/ui/{name}").status_code == 200
