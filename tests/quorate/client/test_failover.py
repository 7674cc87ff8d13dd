"""Tests for client failover, idempotent retries and error classification."""

import socket
import time

import pytest

from quorate import (
    ConflictError,
    ConnectError,
    NoQuorumError,
    NotFoundError,
    OutcomeUnknownError,
    RequestRejectedError,
    State,
)
from quorate.client.sync import Client
from quorate.client.transport.blocking_backend import BlockingBackend
from quorate.connections import UnreachableError
from tests.quorate.fake_cluster import NO_QUORUM, UNKNOWN, FakeCluster, ScriptedResponse, slow_down

UNREACHABLE = "127.0.0.1:9"


def test_client_skips_unreachable_peer(cluster: FakeCluster) -> None:
    with Client([UNREACHABLE, *cluster.endpoints], timeout=5.0) as client:
        assert client.run("builtin.echo", order="o-1") == {"order": "o-1"}
    assert len(cluster.tasks) == 1


def test_last_responsive_peer_is_tried_first(cluster: FakeCluster, client: Client) -> None:
    a, b, c = cluster.peers
    a.script.append(NO_QUORUM)
    client.run("builtin.noop")
    client.run("builtin.noop")
    assert [len(peer.requests) for peer in (a, b, c)] == [1, 2, 0]


def test_submit_is_retried_with_same_idempotency_key(cluster: FakeCluster, client: Client) -> None:
    """The first peer stores the task but disconnects before responding.

    When the client retries on a second peer, it must get the stored task instead of creating another.
    """
    cluster.peers[0].script.append("drop-after")
    handle = client.submit("builtin.echo", n=1)
    assert list(cluster.tasks) == [handle.id]
    assert cluster.peers[1].paths() == ["POST /v1/tasks"]


def test_retried_batch_creates_no_duplicates(cluster: FakeCluster, client: Client) -> None:
    cluster.peers[0].script.append("drop-after")
    handles = client.submit_many([{"handler": "builtin.noop"}] * 50)
    assert list(cluster.tasks) == [handle.id for handle in handles]


def test_retried_streaming_submission_creates_no_duplicate_tasks(cluster: FakeCluster, client: Client) -> None:
    cluster.peers[0].script.append("drop-after")
    assert list(client.map("builtin.echo", range(2_500))) == [[n] for n in range(2_500)]
    assert len(cluster.tasks) == 2_500


def test_temporarily_rejected_tasks_of_streaming_submission_are_resent(cluster: FakeCluster, client: Client) -> None:
    cluster.line_script.append({"status": 503, "type": "urn:quorate:problem:no_quorum", "detail": "no majority"})
    assert list(client.map("builtin.echo", [1, 2])) == [[1], [2]]
    assert len(cluster.tasks) == 2


def test_user_supplied_key_deduplicates_submissions(cluster: FakeCluster, client: Client) -> None:
    first = client.options(key="order-7").submit("builtin.echo", n=1)
    again = client.options(key="order-7").submit("builtin.echo", n=1)
    assert (first.id, first.key) == (again.id, "order-7")
    with pytest.raises(RequestRejectedError) as raised:
        client.options(key="order-7").submit("builtin.echo", n=2)
    assert (raised.value.status, raised.value.field, len(cluster.tasks)) == (422, "key", 1)


def test_submissions_without_keys_create_separate_tasks(cluster: FakeCluster, client: Client) -> None:
    assert client.submit("builtin.noop").id != client.submit("builtin.noop").id
    assert len(cluster.tasks) == 2


@pytest.mark.usefixtures("skipped_pauses")
def test_unanswered_write_raises_outcome_unknown(cluster: FakeCluster) -> None:
    """The first peer never answers. Even if other peers reject the retries, the first request may have committed."""
    a, b, c = cluster.peers
    a.script.append(UNKNOWN)
    for peer in (b, c, a):
        peer.script.extend([NO_QUORUM] * 500)
    with (
        Client(cluster.endpoints, timeout=10.0) as client,
        pytest.raises(OutcomeUnknownError, match="no answer in time"),
    ):
        client.submit("builtin.noop")


@pytest.mark.usefixtures("skipped_pauses")
def test_cluster_without_majority_raises_no_quorum(cluster: FakeCluster) -> None:
    for peer in cluster.peers:
        peer.script.extend([NO_QUORUM] * 500)
    with Client(cluster.endpoints, timeout=10.0) as client, pytest.raises(NoQuorumError) as raised:
        client.submit("builtin.noop")
    assert (raised.value.status, raised.value.kind) == (503, "no_quorum")
    assert all(peer.requests for peer in cluster.peers)
    assert not cluster.tasks


def test_request_succeeds_when_quorum_returns(cluster: FakeCluster, client: Client) -> None:
    for peer in cluster.peers:
        peer.script.append(NO_QUORUM)
    assert client.run("builtin.echo", n=1) == {"n": 1}


def test_client_honors_retry_after(cluster: FakeCluster) -> None:
    peer = cluster.peers[0]
    peer.script.append(slow_down(0.4))
    with Client([peer.url], timeout=5.0) as client:
        started = time.monotonic()
        client.run("builtin.noop")
    assert time.monotonic() - started >= 0.4
    assert len(peer.requests) == 2


def test_client_fails_immediately_if_retry_after_header_exceeds_its_timeout(cluster: FakeCluster) -> None:
    peer = cluster.peers[0]
    peer.script.append(slow_down(60))
    with Client([peer.url], timeout=5.0) as client, pytest.raises(RequestRejectedError) as raised:
        client.submit("builtin.noop")
    assert (raised.value.status, raised.value.retry_after_s, len(peer.requests)) == (429, 60.0, 1)


def test_client_fails_over_from_frozen_peer(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.client.protocol.failover.PEER_TIMEOUT_S", 0.2)
    with (
        socket.create_server(("127.0.0.1", 0)) as frozen,  # The kernel accepts connections, but nothing responds.
        Client([f"127.0.0.1:{frozen.getsockname()[1]}", *cluster.endpoints], timeout=10.0) as client,
    ):
        assert client.cluster().leader == "a"


def test_unreachable_cluster_fails_after_connect_timeout(cluster: FakeCluster) -> None:
    with Client([UNREACHABLE], timeout=60.0, connect_timeout=0.3) as client:
        started = time.monotonic()
        with pytest.raises(ConnectError, match=r"127\.0\.0\.1:9"):
            client.submit("builtin.noop")
    assert time.monotonic() - started < 5.0


@pytest.mark.usefixtures("skipped_pauses")
def test_unanswered_read_raises_connect_error(cluster: FakeCluster) -> None:
    for peer in cluster.peers:
        peer.script.extend(["drop"] * 500)
    with Client(cluster.endpoints, timeout=10.0) as client, pytest.raises(ConnectError):
        client.cluster()


def test_request_rejected_for_invalid_field_is_not_retried(cluster: FakeCluster, client: Client) -> None:
    with pytest.raises(RequestRejectedError) as raised:
        client.submit_many([{"handler": "builtin.noop"}, {"handler": "unknown.handler"}])
    assert (raised.value.status, raised.value.field, raised.value.kind) == (400, "tasks[1].handler", "bad_field")
    assert (len(cluster.peers[0].requests), len(cluster.tasks)) == (1, 0)


def test_rejected_streaming_submission_reports_index_of_invalid_task(cluster: FakeCluster, client: Client) -> None:
    tasks = [{"handler": "builtin.noop"}] * 10_200 + [{"handler": "unknown.handler"}]
    with pytest.raises(RequestRejectedError) as raised:
        client.submit_many(tasks)
    assert raised.value.field == "tasks[10200].handler"


def test_missing_task_raises_not_found(cluster: FakeCluster, client: Client) -> None:
    with pytest.raises(NotFoundError):
        client.task("01ARZ3NDEKTSV4RRFFQ69G5FAV").info()


def test_finished_task_cannot_be_cancelled(cluster: FakeCluster, client: Client) -> None:
    handle = client.submit("builtin.noop")
    with pytest.raises(ConflictError):
        client.cancel(handle.id)
    assert not handle.cancel()
    assert handle.state is State.SUCCEEDED


def test_retried_request_to_take_task_off_hold_returns_the_original_response(
    cluster: FakeCluster, client: Client
) -> None:
    """The first peer takes the task off hold and disconnects. The second recognizes the retry's idempotency key."""
    handle = client.options(held=True).submit("builtin.sleep")
    cluster.peers[0].script.append("drop-after")
    assert client.ready(handle.id).state is State.RUNNING
    with pytest.raises(ConflictError):
        client.ready(handle.id)


def test_version_conflict_on_retried_put_raises_conflict_instead_of_unknown_outcome(
    cluster: FakeCluster, client: Client
) -> None:
    """A conditional write gets no response, and its retry gets a version conflict.

    Both requests have the same idempotency key, so the retry would have reported success if the first had been applied.
    The client therefore knows that nothing was written.
    """
    cluster.peers[0].script.append("drop")
    cluster.peers[1].script.append((412, {}, {"type": "urn:quorate:problem:version_mismatch", "detail": "it has 2"}))
    with pytest.raises(ConflictError):
        client.kv.put("rate", 5, expect=1)
    first, second = (peer.requests[-1][2]["Idempotency-Key"] for peer in cluster.peers[:2])
    assert first == second


def test_retried_cancel_succeeds(cluster: FakeCluster, client: Client) -> None:
    handle = client.submit("builtin.sleep")
    cluster.peers[0].script.append("drop-after")
    assert handle.cancel("no longer wanted")
    assert client.task(handle.id).info().reason == "no longer wanted"


def test_closed_client_raises_runtime_error(cluster: FakeCluster) -> None:
    client = Client(cluster.endpoints)
    client.close()
    with pytest.raises(RuntimeError, match="closed"):
        client.cluster()


def test_connection_error_explains_how_to_replace_the_default_addresses(
    monkeypatch: pytest.MonkeyPatch, skipped_pauses: None
) -> None:
    async def refuse(*_: object) -> None:
        raise UnreachableError("Connection refused")

    monkeypatch.delenv("QUORATE_ENDPOINTS", raising=False)
    monkeypatch.setattr(BlockingBackend, "open", refuse)
    for endpoints in (None, "127.0.0.1:1"):
        with Client(endpoints) as client, pytest.raises(ConnectError) as raised:
            client.submit("builtin.noop")
        assert ("quorate.configure" in str(raised.value)) is (endpoints is None)


REVOKED: ScriptedResponse = (401, {}, {"type": "urn:quorate:problem:unauthenticated", "detail": "the token is revoked"})


@pytest.mark.parametrize("status", [401, 403, 413, 421, 431])
def test_denied_retry_does_not_hide_an_unanswered_attempt(cluster: FakeCluster, status: int) -> None:
    denial: ScriptedResponse = (status, {}, {"type": "urn:quorate:problem:denied", "detail": "access has changed"})
    cluster.peers[0].script.extend([denial, "drop-after", denial])
    with Client(cluster.endpoints[:1]) as client:
        with pytest.raises(RequestRejectedError):
            client.submit("builtin.noop")
        with pytest.raises(OutcomeUnknownError, match="access has changed"):
            client.submit("builtin.noop")
    assert len(cluster.tasks) == 1


def test_revocation_does_not_hide_an_unanswered_line(cluster: FakeCluster) -> None:
    cluster.line_script.append({"status": 504, "type": "urn:quorate:problem:unknown", "detail": "no answer"})
    cluster.peers[0].script.extend(["", REVOKED])
    with Client(cluster.endpoints[:1]) as client, pytest.raises(OutcomeUnknownError, match="revoked"):
        client.map("builtin.echo", [1])


def test_revocation_during_run_reports_the_accepted_task(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.client.sender.LONG_POLL_S", 0.01)
    cluster.peers[0].script.extend(["", REVOKED])
    with Client(cluster.endpoints[:1]) as client, pytest.raises(OutcomeUnknownError) as raised:
        client.run("builtin.sleep", seconds=1)
    (task,) = cluster.tasks
    assert f"task {task} was submitted" in str(raised.value)


def test_denied_line_does_not_hide_an_unanswered_request(cluster: FakeCluster) -> None:
    cluster.peers[0].script.append("drop-after")
    cluster.line_script.extend(2 * [{"status": 403, "type": "urn:quorate:problem:forbidden", "detail": "no access"}])
    with Client(cluster.endpoints[:1]) as client, pytest.raises(OutcomeUnknownError, match="no access"):
        client.map("builtin.echo", [1])
