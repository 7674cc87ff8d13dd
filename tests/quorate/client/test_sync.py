"""Tests for submitting, listing and streaming through the blocking client."""

from datetime import UTC, datetime
from itertools import islice
from typing import Any

import pytest

import quorate
from quorate import Retry, State
from quorate.client.sync import Client
from tests.quorate.fake_cluster import FakeCluster


@quorate.task("orders.charge", retry=Retry(max=5, on=("GatewayDown",)), timeout=30, queue="payments")
def charge(order: str, cents: int = 100) -> dict[str, Any]:
    raise AssertionError(f"called here, and not in the cluster: {order} {cents}")


def test_submit_sends_handler_defaults(cluster: FakeCluster, client: Client) -> None:
    handle = client.submit(charge, "o-1", cents=999)
    sent = cluster.submitted[handle.id]
    assert sent["handler"] == "orders.charge"
    assert sent["args"] == {"order": "o-1", "cents": 999}
    assert (sent["queue"], sent["timeout"]) == ("payments", 30)
    assert sent["retry"] == {"max": 5, "on": ["GatewayDown"]}


def test_options_override_handler_defaults(cluster: FakeCluster, client: Client) -> None:
    first = client.submit("builtin.noop")
    handle = client.options(
        queue="urgent",
        priority=7,
        after=[first, first.id],
        retry=Retry(max=1),
        not_before=datetime(2026, 11, 20, 18, tzinfo=UTC),
        labels={"shop": "de"},
    ).submit(charge, "o-1")
    sent = cluster.submitted[handle.id]
    assert (sent["queue"], sent["priority"], sent["timeout"]) == ("urgent", 7, 30)
    assert sent["after"] == [first.id, first.id]
    assert sent["retry"] == {"max": 1}
    assert sent["not_before"] == "2026-11-20T18:00:00Z"
    assert sent["labels"] == {"shop": "de"}


def test_invalid_arguments_fail_before_any_request(cluster: FakeCluster, client: Client) -> None:
    with pytest.raises(TypeError, match=r"orders\.charge"):
        client.submit(charge, "o-1", 1, 2)  # type: ignore[call-overload]
    with pytest.raises(TypeError, match="reserved"):
        client.submit("orders.charge", **{"$args": [1]})
    with pytest.raises(TypeError, match=r"args\.order: .*JSON"):
        client.submit("orders.charge", order=object())
    with pytest.raises(TypeError, match=r"len.*expected a function decorated with @quorate\.task"):
        client.submit(len, [1])  # type: ignore[call-overload]
    with pytest.raises(TypeError, match="already has its arguments"):
        client.submit({"handler": "builtin.echo"}, 1)
    assert not any(peer.requests for peer in cluster.peers)


def test_names_are_escaped_in_paths(cluster: FakeCluster, client: Client) -> None:
    for name, path in (("..", ".."), ("50%20off", "50%2520off"), ("a/b?", "a%2Fb%3F")):
        with pytest.raises(quorate.NotFoundError):
            client.lock(name).info()
        assert cluster.peers[0].requests[-1][1] == f"/v1/locks/{path}?namespace=default"


def test_task_can_refer_to_task_from_earlier_batch_of_streaming_submission(
    cluster: FakeCluster, client: Client
) -> None:
    """Tasks in one request can refer to each other by a temporary name, their `ref`.

    The client splits a long submission into several requests, so it must replace a `ref` from an earlier one with the
    task's ID.
    """
    tasks: list[dict[str, Any]] = [{"handler": "builtin.noop", "ref": "first"}]
    tasks += [{"handler": "builtin.noop"}] * 10_000
    result = {"$result": "first", "path": "a"}
    tasks += [{"handler": "builtin.echo", "after": ["first"], "args": {"deep": [result], "first": "first"}}]
    handles = client.submit_many(tasks)
    sent = cluster.submitted[handles[-1].id]
    assert sent["after"] == [handles[0].id]
    assert sent["args"] == {"deep": [{"$result": handles[0].id, "path": "a"}], "first": "first"}


def test_tasks_are_listed_page_by_page(client: Client) -> None:
    handles = client.submit_many([{"handler": "builtin.noop"}] * 5)
    client.submit("builtin.fail")
    found = list(client.tasks(state="succeeded"))
    assert [task.id for task in found] == [handle.id for handle in reversed(handles)]


def test_client_can_take_task_off_hold_and_retry_failed_task(client: Client) -> None:
    held = client.options(held=True).submit("builtin.sleep")
    assert client.task(held.id).info().state is State.HELD
    assert client.ready(held.id).state is State.RUNNING
    later = client.ready(client.options(held=True).submit("builtin.sleep").id, datetime(2036, 1, 1, tzinfo=UTC))
    assert (later.state, later.not_before) == (State.SCHEDULED, datetime(2036, 1, 1, tzinfo=UTC))
    failed = client.submit("builtin.fail")
    assert client.retry(failed.id).state is State.RUNNING


def test_client_returns_task_timeline_and_explanation_of_its_state(client: Client) -> None:
    handle = client.submit("builtin.sleep")
    assert [event.kind for event in client.diagnostics.timeline(handle.id)] == ["submitted"]
    assert client.why(handle.id).explanation == "it is running"


def test_event_stream_resumes_after_disconnect(cluster: FakeCluster, client: Client) -> None:
    """Each stream disconnects after two events. No event may be missing or duplicated."""
    cluster.cut_streams_after = 2
    cluster.events = [(f"{index}.0", {"n": index}) for index in range(1, 8)]
    seen = list(islice(client.events(), 7))
    assert [(event.id, event.kind, event.data["n"]) for event in seen] == [(f"{n}.0", "task", n) for n in range(1, 8)]
    assert {"GET /v1/events"} == {path for peer in cluster.peers for path in peer.paths()}
    resumed = [headers.get("Last-Event-ID") for peer in cluster.peers for _, _, headers in peer.requests]
    assert set(resumed) == {None, "2.0", "4.0", "6.0"}


def test_event_stream_starts_after_given_id(cluster: FakeCluster, client: Client) -> None:
    cluster.events = [(f"{index}.0", {"n": index}) for index in range(1, 4)]
    assert [event.data["n"] for event in islice(client.events(after="2.0"), 1)] == [3]


def test_bearer_token_is_sent_but_absent_from_repr(cluster: FakeCluster) -> None:
    with Client(cluster.endpoints, token="quorate_secret") as client:
        client.cluster()
        shown = repr(client) + repr(client._settings)
    _, _, headers = cluster.peers[0].requests[0]
    assert headers["Authorization"] == "Bearer quorate_secret"
    assert "secret" not in shown


def test_locking_several_names_raises_error_that_lists_them_all_if_one_is_empty(client: Client) -> None:
    with pytest.raises(ValueError, match=r"got \('a', ''\)"):
        client.lock("a", "")
