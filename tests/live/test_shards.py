"""Routing, ownership and the outbox in a sharded cluster of real processes."""

import json
import signal
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest

import quorate
from quorate.scheduling.model.shards import derive_tag, tag_of
from tests.live.shards import ShardedCluster
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("shards")]

THREE_SHARDS = {"office": "a", "north": "b", "south": "c"}
NDJSON = {"Content-Type": "application/x-ndjson"}
HANDLERS = """
import quorate

@quorate.task(name="touch")
def touch(kind: str, namespace: str) -> None:
    context = quorate.current()
    if kind == "task":
        context.submit(parent.options(namespace=namespace))
    elif kind == "put":
        context.put("k", 1, namespace=namespace)
    elif kind == "get":
        context.get("k", namespace=namespace)
    else:
        with context.lock("l", namespace=namespace):
            pass

@quorate.task(name="parent")
def parent() -> str:
    return quorate.current().submit("builtin.noop").id

@quorate.task(name="descend")
def descend(depth: int) -> list[str | None]:
    context = quorate.current()
    return [context.parent, context.root, context.submit(descend, depth - 1).id if depth else None]
"""


def echo(namespace: str, value: object = 1, **fields: object) -> dict[str, Any]:
    return {"handler": "builtin.echo", "args": [value], "namespace": namespace, **fields}


def assert_problem(response: httpx.Response, status: int, kind: str, *words: str) -> None:
    problem = response.json()
    assert (response.status_code, problem["type"].rpartition(":")[2]) == (status, kind), problem
    assert all(word in problem["detail"] for word in words), problem


def reports(cluster: ShardedCluster, peer: str, problem: str) -> bool:
    return cluster.request(peer, "GET", "/livez")[0] == 200 and problem in "".join(cluster.problems(peer))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ShardedCluster]:
    directory = tmp_path_factory.mktemp("shards")
    (directory / "sharded_handlers.py").write_text(HANDLERS)
    with ShardedCluster(directory, THREE_SHARDS, "modules: [sharded_handlers]\n").running() as running:
        eventually(lambda: not any(map(running.problems, running.ids)), 30.0, "all shards know the owners")
        yield running


@pytest.fixture
def two(tmp_path: Path) -> Iterator[ShardedCluster]:
    """A cluster of two shards that has not been started."""
    cluster = ShardedCluster(tmp_path)
    yield cluster
    cluster.stop()


# --- Forwarding ---


@pytest.mark.parametrize("peer", "abc")
@pytest.mark.parametrize(("namespace", "owner"), [("default", "a"), ("unlisted", "a"), ("north", "b")])
def test_any_peer_accepts_a_task_and_finds_it_by_id(
    cluster: ShardedCluster, peer: str, namespace: str, owner: str
) -> None:
    response = cluster.send(peer, "POST", "/v1/tasks", echo(namespace), headers={"Prefer": "wait=20"})
    assert (response.status_code, response.json()["state"], response.json()["peer"]) == (201, "succeeded", owner)
    assert response.headers.get("Quorate-Forwarded-By") == (None if peer == owner else peer)
    for reader in cluster.ids:
        assert cluster.task(reader, response.json()["id"])["namespace"] == namespace


def test_peer_forwards_to_the_current_leader_of_the_other_shard(tmp_path: Path) -> None:
    with ShardedCluster(tmp_path, {"office": "a", "north": "bcd"}).running() as cluster:

        def is_forwarded_to(leader: str) -> bool:
            cluster.send(leader, "POST", "/v1/cluster/leader", {"to": leader}, headers={"Quorate-Shard": "north"})
            cluster.send("a", "POST", "/v1/tasks", echo("north"))  # Its response names the new leader.
            cluster.send("a", "GET", "/v1/cluster")  # Its probe also changes the order of the peers.
            return cluster.send("a", "POST", "/v1/tasks", echo("north")).headers["Quorate-Peer"] == leader

        # A new leader is preferred only until it fails a request, so each try needs a change of the leader.
        eventually(lambda: [is_forwarded_to(leader) for leader in "db"] == [True, True], 30.0, "the leaders are used")


def test_idempotency_key_holds_across_direct_and_forwarded_requests(cluster: ShardedCluster) -> None:
    key = {"Idempotency-Key": "order-1"}
    assert len({cluster.send(p, "POST", "/v1/tasks", echo("north"), headers=key).json()["id"] for p in "abc"}) == 1
    assert_problem(cluster.send("c", "POST", "/v1/tasks", echo("north", 2), headers=key), 422, "key_reused")


def test_conditional_writes_and_empty_responses_are_relayed(cluster: ShardedCluster) -> None:
    path = "/v1/kv/stock?namespace=north"
    etag = cluster.send("a", "PUT", path, {"namespace": "south"}).headers["ETag"]
    assert cluster.send("c", "PUT", path, 2, headers={"If-None-Match": "*"}).status_code == 412
    assert cluster.send("c", "DELETE", path, headers={"If-Match": etag}).status_code == 204
    task = cluster.submit("b", "builtin.noop", namespace="north")
    assert cluster.send("a", "HEAD", f"/v1/tasks/{task}").status_code == 200
    assert cluster.send("a", "HEAD", f"/v1/tasks/{task[:-4]}0000").status_code == 404


def test_event_stream_is_relayed_as_events_occur(cluster: ShardedCluster) -> None:
    with httpx.stream("GET", cluster.url("a") + "/v1/events?namespace=south", timeout=20.0) as events:
        task = cluster.submit("c", "builtin.noop", namespace="south")
        assert any(task in line for line in events.iter_lines())


def test_task_that_a_handler_submits_is_found_from_other_shards(cluster: ShardedCluster) -> None:
    child = cluster.wait_for_task("a", cluster.submit("a", "parent", namespace="north"))["result"]
    assert tag_of(child) == derive_tag("north")
    assert cluster.wait_for_task("c", child)["state"] == "succeeded"


def test_lineage_reaches_handlers_and_is_listed_through_other_shards(cluster: ShardedCluster) -> None:
    root = cluster.submit("a", "descend", namespace="north", args=[2])
    *links, child = cluster.wait_for_task("a", root)["result"]
    assert links == [None, None]
    grandchild = cluster.wait_for_task("a", child)["result"][2]
    assert cluster.wait_for_task("c", grandchild)["result"] == [child, root, None]
    with quorate.Client([cluster.url("a")]) as client:
        assert [(task.id, task.root) for task in client.tasks(parent=child)] == [(grandchild, root)]
        assert [(task.id, task.parent) for task in client.tasks(root=root)] == [(grandchild, child), (child, root)]


def test_session_holds_locks_in_its_own_shard_only(cluster: ShardedCluster) -> None:
    for headers in ({}, {"Idempotency-Key": "session-1"}):
        session = cluster.send("a", "POST", "/v1/sessions?namespace=north", {"ttl": 30}, headers=headers).json()["id"]
        body = {"session": session}
        assert cluster.send("c", "POST", "/v1/locks/till/acquire?namespace=north", body).status_code == 200
        elsewhere = cluster.send("c", "POST", "/v1/locks/till/acquire?namespace=south", body)
        assert_problem(elsewhere, 400, "cross_shard", "'north'", "'south'")
        item = {"key": "1", "kind": "lock", "namespace": "south", "name": "till", "body": {}}
        line = cluster.send("a", "POST", f"/v1/sessions/{session}/acquire", {"requests": [item]}).text
        assert "shard 'south'" in line
        assert "shard 'north'" in line
        assert cluster.send("c", "DELETE", f"/v1/sessions/{session}").status_code == 204


def test_batch_and_dependency_across_shards_are_rejected(cluster: ShardedCluster) -> None:
    batch = cluster.send("a", "POST", "/v1/tasks", {"tasks": [echo("north"), echo("south")]})
    assert_problem(batch, 400, "cross_shard", "shard 'north'", "shard 'south'")
    first = cluster.submit("a", "builtin.noop", namespace="south")
    dependent = cluster.send("a", "POST", "/v1/tasks", echo("north", after=[first]))
    assert_problem(dependent, 400, "cross_shard", "'north'", "'south'")
    assert cluster.send("b", "POST", "/v1/tasks", {"tasks": [echo("default"), echo("other")]}).status_code == 201


@pytest.mark.parametrize("kind", ["task", "put", "get", "lock"])
def test_handler_cannot_use_a_namespace_of_another_shard(cluster: ShardedCluster, kind: str) -> None:
    task = cluster.wait_for_task("b", cluster.submit("b", "touch", args=[kind, "south"], namespace="north"))
    assert task["state"] == "failed"
    assert "shard 'south'" in task["error"]["message"]
    assert "shard 'north'" in task["error"]["message"]


def test_stream_and_wait_cover_several_shards(cluster: ShardedCluster) -> None:
    names = ["north", "default", "south"]
    tasks = [echo(names[n % 3], n, ref=f"t{n}", after=[f"t{n - 3}"] if n >= 3 else []) for n in range(1_200)]
    content = "\n".join([*map(json.dumps, tasks), "{", json.dumps(echo("south", after=["t0"]))])

    def submit(peer: str) -> list[Any]:
        response = cluster.send(peer, "POST", "/v1/tasks", content=content, headers={**NDJSON, "Idempotency-Key": "s"})
        return [json.loads(line) for line in response.iter_lines()]

    *accepted, malformed, across = submit("b")
    assert [(line["line"], line["status"]) for line in accepted] == [(n + 1, 201) for n in range(1_200)]
    assert (malformed["status"], across["type"]) == (400, "urn:quorate:problem:cross_shard")
    ids = [line["id"] for line in accepted]
    assert [line["id"] for line in submit("a")[:-2]] == ids
    ended = cluster.wait_for_tasks("c", ids)
    assert [(ended[task]["state"], ended[task]["namespace"]) for task in ids] == [
        ("succeeded", task["namespace"]) for task in tasks
    ]


def test_id_of_a_shard_that_the_peer_does_not_know_is_not_reported_as_missing(cluster: ShardedCluster) -> None:
    task = cluster.submit("b", "builtin.noop", namespace="north").replace(derive_tag("north"), derive_tag("west"))
    assert_problem(cluster.send("a", "GET", f"/v1/tasks/{task}"), 503, "shard_unreachable", "cluster file")


def test_malformed_id_that_resembles_a_shard_tag_is_not_found(cluster: ShardedCluster) -> None:
    assert_problem(cluster.send("b", "GET", "/v1/tasks/order-1234"), 404, "not_found")


@pytest.mark.parametrize(
    ("name", "value", "status"),
    [("Content-Type", b"application/json;\tx=\xe9", 201), ("Prefer", b"\xff", 201), ("Content-Encoding", b"\xff", 415)],
)
def test_unusual_header_has_the_same_effect_when_forwarded(
    cluster: ShardedCluster, name: str, value: bytes, status: int
) -> None:
    responses = [cluster.send(peer, "POST", "/v1/tasks", echo("north"), headers={name: value}) for peer in "ab"]
    assert [response.status_code for response in responses] == [status, status]


def test_forwarded_request_is_not_forwarded_again(cluster: ShardedCluster) -> None:
    response = cluster.send("a", "POST", "/v1/tasks", echo("north"), headers={"Quorate-Forwarded-By": "c"})
    assert_problem(response, 503, "wrong_shard", "'office'", "'north'")


def test_write_without_a_namespace_must_select_a_shard(cluster: ShardedCluster) -> None:
    assert_problem(cluster.send("a", "PUT", "/v1/configs/fast", {}), 400, "bad_field", "--shard", "north")
    assert cluster.send("a", "PUT", "/v1/configs/fast", {}, headers={"Quorate-Shard": "south"}).is_success
    assert [cluster.send(peer, "GET", "/v1/configs/fast").status_code for peer in "abc"] == [404, 404, 200]
    assert_problem(cluster.send("a", "GET", "/v1/configs", headers={"Quorate-Shard": "west"}), 400, "bad_field", "west")


# --- An unreachable shard ---


def test_outbox_delivers_once_after_the_shard_and_the_sender_restart(two: ShardedCluster) -> None:
    two.start()
    two.wait_until_ready()
    two.kill("a")
    refused = two.send("b", "POST", "/v1/tasks", echo("default"))
    assert_problem(refused, 503, "shard_unreachable", "'office'")
    bodies = [echo("default", 0), {"tasks": [echo("default", 1, ref="x"), echo("default", 2, after=["x"])]}]
    stored = [two.send("b", "POST", "/v1/tasks?accept=local", body) for body in bodies]
    keyed = [two.send("b", "POST", "/v1/tasks?accept=local", echo("default", 3, key="k")) for _ in range(2)]
    unknown = two.send("b", "POST", "/v1/tasks?accept=local", {"handler": "missing"})
    assert [response.status_code for response in (*stored, *keyed, unknown)] == [202] * 5
    assert keyed[0].json() == keyed[1].json()
    assert two.send("b", "POST", "/v1/tasks?accept=local", echo("default", priority=999)).status_code == 400
    assert two.wait_for_task("b", two.submit("b", "builtin.noop", namespace="north"))["state"] == "succeeded"

    two.kill("b")
    two.start()
    two.wait_until_ready()
    eventually(lambda: two.send("b", "GET", "/v1/outbox").json()["waiting"] == 0, 30.0, "the outbox is empty")
    promised = [task for response in (*stored, keyed[0]) for task in response.json()["ids"]]
    assert [two.wait_for_task("b", task)["args"] for task in promised] == [[0], [1], [2], [3]]
    assert len(two.send("a", "GET", "/v1/tasks?namespace=default").json()["tasks"]) == 4
    assert "missing" in two.send("b", "GET", unknown.headers["Location"]).json()["reason"]


def test_frozen_shard_gives_unknown_outcome_and_outbox_creates_no_duplicate(two: ShardedCluster) -> None:
    two.start()
    two.wait_until_ready()
    two.signal("a", signal.SIGSTOP)
    # The frozen peer's socket buffer receives this request, and the peer may still process it after it resumes.
    stored = two.send("b", "POST", "/v1/tasks?accept=local", echo("default"))
    deadline = {"Quorate-Timeout": "0.2"}
    write = two.send("b", "POST", "/v1/tasks", echo("other"), headers=deadline)
    read = two.send("b", "GET", "/v1/kv/k", headers=deadline)
    two.signal("a", signal.SIGCONT)
    assert (stored.status_code, write.status_code, read.status_code) == (202, 504, 503)
    assert (write.json()["outcome"], read.json()["outcome"]) == ("unknown", "refused")
    eventually(lambda: two.send("b", "GET", "/v1/outbox").json()["waiting"] == 0, 30.0, "the outbox is empty")
    listed = two.send("a", "GET", "/v1/tasks?namespace=default").json()["tasks"]
    assert [task["id"] for task in listed] == stored.json()["ids"]


@pytest.mark.parametrize("sent_by", ["request", "outbox"])
def test_outbox_entry_that_was_sent_to_another_shard_cannot_be_withdrawn(two: ShardedCluster, sent_by: str) -> None:
    two.start()
    two.wait_until_ready()
    assert two.send("b", "POST", "/v1/tasks", echo("default")).status_code == 201  # This opens a connection.
    two.signal("a", signal.SIGSTOP)
    if sent_by == "outbox":  # After a failed request, the peer stores a submission without trying to forward it.
        assert two.send("b", "GET", "/v1/kv/k", headers={"Quorate-Timeout": "0.2"}).status_code == 503
    sent = two.send("b", "POST", "/v1/tasks?accept=local", echo("default")).headers["Location"]
    eventually((two.directory / "data/b/outbox.sent").exists, 30.0, "the entry is sent")
    two.kill("a")
    unsent = two.send("b", "POST", "/v1/tasks?accept=local", echo("default")).headers["Location"]
    assert two.send("b", "DELETE", sent).status_code == 409
    two.restart("b", two.describe())
    assert [two.send("b", "DELETE", entry).status_code for entry in (sent, unsent)] == [409, 204]


@pytest.mark.parametrize(("was_sent", "state"), [(False, "refused"), (True, "unknown")])
def test_rejection_of_an_outbox_entry_is_definite_only_if_it_was_never_sent(
    two: ShardedCluster, was_sent: bool, state: str
) -> None:
    two.start()
    two.wait_until_ready()
    assert two.send("b", "POST", "/v1/tasks", echo("default")).status_code == 201  # This opens a connection.
    if was_sent:
        two.signal("a", signal.SIGSTOP)
    else:
        two.kill("a")
        eventually(lambda: two.send("b", "GET", "/v1/kv/k").status_code == 503, 30.0, "b notices the outage")
    entry = two.send("b", "POST", "/v1/tasks?accept=local", echo("default") | {"handler": "absent"}).headers["Location"]
    if was_sent:
        two.signal("a", signal.SIGCONT)
    else:
        two.start("a")
    eventually(lambda: two.send("b", "GET", entry).json()["state"] != "waiting", 30.0, "the entry is settled")
    assert two.send("b", "GET", entry).json()["state"] == state


def test_entry_that_another_shard_may_have_forgotten_is_reported_and_not_sent(two: ShardedCluster) -> None:
    two.start("a")
    two.start_patched(
        "b", "from quorate.consensus.islands.outbox import Outbox; Outbox.may_be_forgotten = lambda *_: True"
    )
    two.wait_until_ready()
    two.kill("a")
    eventually(lambda: two.send("b", "GET", "/v1/kv/k").status_code == 503, 30.0, "b notices the outage")
    entry = two.send("b", "POST", "/v1/tasks?accept=local", echo("default")).headers["Location"]
    two.start("a")
    two.wait_until_ready()
    eventually(lambda: two.send("b", "GET", entry).json()["state"] == "unknown", 30.0, "the peer gives up")
    assert two.send("a", "GET", "/v1/tasks?namespace=default").json()["tasks"] == []
    eventually(lambda: "peer b: 1 unknown" in two.send("b", "GET", "/v1/health").text, 30.0, "health reports it")
    assert two.send("b", "DELETE", entry).status_code == 204
    eventually(lambda: "outbox_undelivered" not in two.send("b", "GET", "/v1/health").text, 30.0, "the report ends")


def test_debounce_for_another_shard_is_rejected_with_accept_local(two: ShardedCluster) -> None:
    two.start()
    two.wait_until_ready()
    body = echo("default", unique_key="u", debounce=5)
    assert_problem(two.send("b", "POST", "/v1/tasks?accept=local", body), 400, "bad_field", "`debounce`")
    two.kill("a")
    assert_problem(two.send("b", "POST", "/v1/tasks?accept=local", body), 400, "bad_field", "`debounce`")


def test_time_in_the_outbox_counts_towards_the_expiry_in_another_shard(two: ShardedCluster) -> None:
    two.start("a")
    two.start_patched(
        "b",
        "from quorate.consensus.islands.outbox import Outbox; "
        "Outbox._estimate_accepted_at = lambda outbox, _: outbox._replica.now() - 7200",
    )
    two.wait_until_ready()
    two.kill("a")
    eventually(lambda: two.send("b", "GET", "/v1/kv/k").status_code == 503, 30.0, "b notices the outage")
    requests = [echo("default") | {"expires": hours * 3600} for hours in (1, 3)]
    late, timely = [two.send("b", "POST", "/v1/tasks?accept=local", each).json()["ids"][0] for each in requests]
    two.start("a")
    eventually(lambda: two.send("b", "GET", "/v1/outbox").json()["waiting"] == 0, 30.0, "the outbox is empty")
    eventually(lambda: two.task("a", timely)["state"] == "succeeded", 30.0, "the timely task has run")
    assert two.task("a", late).items() >= {"state": "cancelled", "reason": "expired"}.items()


def test_stopping_peer_reports_the_forwarded_part_of_a_wait(two: ShardedCluster) -> None:
    two.start()
    two.wait_until_ready()
    task = two.submit("b", "builtin.noop", namespace="north", delay=3_600)
    body = {"ids": [two.submit("a", "builtin.noop"), task], "wait": 60}
    with httpx.stream("POST", two.url("a") + "/v1/tasks/wait", json=body, timeout=30.0) as response:
        two.signal("a", signal.SIGTERM)
        lines = {line["id"]: line for line in map(json.loads, response.iter_lines())}
    assert (len(lines), lines[task]["status"]) == (2, 503)


# --- Ownership ---


def test_unsharded_cluster_gains_a_shard_and_keeps_its_tasks(two: ShardedCluster) -> None:
    two.use_file("a", two.describe(only=["office"], default=""))
    two.start("a")
    two.wait_until_ready("a")
    old = two.wait_for_task("a", two.submit("a", "builtin.noop"))
    two.restart("a", two.describe())
    assert two.task("a", old["id"]) == old  # The new shard is not running yet.
    assert_problem(two.send("a", "POST", "/v1/tasks", echo("north")), 503, "wrong_shard", "'north'")
    two.start("b")
    two.wait_until_ready("b")
    assert two.task("b", old["id"]) == old
    new = two.wait_for_task("a", two.submit("a", "builtin.noop", namespace="north"))
    assert (new["peer"], new["fence"] > old["fence"]) == ("b", True)


def test_peer_without_shards_rejects_forwarded_requests(two: ShardedCluster) -> None:
    two.use_file("b", two.describe(only=["north"], default=""))
    two.start("b")
    two.wait_until_ready("b")
    forwarded = {"Quorate-Forwarded-By": "a", "Quorate-Shard": "north"}
    assert_problem(
        two.send("b", "POST", "/v1/tasks", echo("north"), headers=forwarded), 503, "wrong_shard", "no shards"
    )


def test_namespace_moves_only_after_it_has_been_emptied(two: ShardedCluster) -> None:
    two.start()
    two.wait_until_ready()
    task = two.wait_for_task("a", two.submit("a", "builtin.noop", namespace="shop"))
    for peer in "ab":
        two.restart(peer, two.describe({"north": ["north", "shop"]}))
    for peer in "ab":
        eventually(partial(reports, two, peer, "holds data"), 30.0, "the move is rejected")
    assert_problem(two.send("b", "POST", "/v1/tasks", echo("shop")), 503, "wrong_shard", "'office'", "cannot be moved")
    assert [found["id"] for found in two.send("a", "GET", "/v1/tasks?namespace=shop").json()["tasks"]] == [task["id"]]

    assert two.send("a", "POST", "/v1/tasks/bulk", {"action": "purge", "filter": {"namespace": "shop"}}).is_success
    eventually(lambda: not two.problems("a") and not two.problems("b"), 30.0, "the namespace has moved")
    moved = two.wait_for_task("a", two.submit("a", "builtin.noop", namespace="shop"))
    assert (moved["peer"], moved["fence"] > task["fence"]) == ("b", True)


def test_shard_does_not_serve_a_namespace_that_its_owner_keeps(two: ShardedCluster) -> None:
    two.use_file("b", two.describe({"north": ["north", "shop"]}))
    two.start()
    two.wait_until_ready()
    assert_problem(two.send("b", "POST", "/v1/tasks", echo("shop")), 503, "wrong_shard", "'office'", "same file")
    assert two.wait_for_task("a", two.submit("a", "builtin.noop", namespace="shop"))["peer"] == "a"
    eventually(lambda: "shard_conflict" in two.log("b"), 30.0, "the conflict is logged")


def test_two_shards_that_both_claim_to_be_the_default_serve_nothing(two: ShardedCluster) -> None:
    two.use_file("b", two.describe(default="north"))
    two.start()
    for peer in "ab":
        eventually(partial(reports, two, peer, "files conflict"), 30.0, "it sees the conflict")
        assert_problem(two.send(peer, "POST", "/v1/tasks", echo("default")), 503, "wrong_shard", "files conflict")
        assert not two.is_ready(peer)


def test_peer_with_a_stale_file_learns_the_new_owner(tmp_path: Path) -> None:
    with ShardedCluster(tmp_path, THREE_SHARDS).running() as cluster:
        for peer in "ab":
            cluster.restart(peer, cluster.describe({"north": ["north", "shop"], "south": ["south"]}))
        eventually(lambda: not cluster.problems("b"), 30.0, "the namespace has moved")

        def submit() -> httpx.Response:
            return cluster.send("c", "POST", "/v1/tasks", echo("shop"))

        assert_problem(submit(), 503, "wrong_shard", "outdated")
        eventually(lambda: submit().headers["Quorate-Shard"] == "north", 30.0, "the stale peer forwards to the owner")
        assert "'shop' belongs to shard 'north'" in cluster.problems("c")[0]
