"""The clients and the CLI work with peers of the previous and the next release."""

import pytest

from quorate import AsyncClient, Client, OutcomeUnknownError, RequestRejectedError
from quorate.cli import main
from quorate.client.protocol.bulk import decode_bulk_line
from quorate.client.protocol.responses import decode_submit_line, decode_wait_line
from tests.quorate.fake_cluster import FakeCluster

UNKNOWN_FIELD = {"type": "urn:quorate:problem:bad_field", "field": "held", "detail": "unknown field `held`"}


@pytest.fixture
def paused_task(client: Client, cluster: FakeCluster) -> str:
    task = client.options(held=True).submit("builtin.noop").id
    cluster.finish(task, state="paused", added_later={"a": 1})
    return task


def test_client_waits_for_a_task_in_an_unknown_state(client: Client, cluster: FakeCluster, paused_task: str) -> None:
    assert [str(info.state) for info in client.tasks()] == ["paused"]
    with pytest.raises(TimeoutError):
        client.task(paused_task).result(0.05)
    cluster.finish(paused_task, result=7)
    assert client.task(paused_task).result(30) == 7


async def test_async_client_reports_an_unknown_state(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.endpoints) as client:
        handle = await client.options(held=True).submit("builtin.noop")
        cluster.finish(handle.id, state="paused")
        assert str(await handle.state()) == "paused"


@pytest.mark.parametrize("output", ["table", "json"])
def test_cli_prints_an_unknown_state(
    cluster: FakeCluster, paused_task: str, output: str, capsys: pytest.CaptureFixture[str]
) -> None:
    for command in (["list"], ["show", paused_task]):
        assert main(["task", *command, "-o", output, "--endpoints", cluster.endpoints[0]]) == 0
        assert "paused" in capsys.readouterr().out


def test_stream_line_of_an_unknown_kind_is_skipped() -> None:
    decoders = (decode_bulk_line, decode_submit_line, decode_wait_line)
    assert [decode(b'{"progress":{"id":1}}') for decode in decoders] == [None] * 3


def test_unknown_kind_of_error_is_a_rejection(client: Client, cluster: FakeCluster) -> None:
    cluster.peers[0].script.append((423, {}, {"type": "urn:quorate:problem:sealed", "detail": "sealed", "by": "b"}))
    with pytest.raises(RequestRejectedError) as raised:
        client.submit("builtin.noop")
    assert raised.value.kind == "sealed"


def test_rejection_by_an_older_peer_does_not_hide_an_unanswered_attempt(client: Client, cluster: FakeCluster) -> None:
    cluster.peers[0].script.append("drop-after")
    for peer in cluster.peers:
        peer.script.append((400, {}, UNKNOWN_FIELD))
    with pytest.raises(OutcomeUnknownError, match="unknown field `held`"):
        client.options(held=True).submit("builtin.noop")
    assert len(cluster.tasks) == 1


def test_rejection_by_an_older_peer_does_not_hide_an_unanswered_line(client: Client, cluster: FakeCluster) -> None:
    cluster.line_script.append({"status": 504, "type": "urn:quorate:problem:unknown", "detail": "no answer"})
    cluster.line_script.append({"status": 400, **UNKNOWN_FIELD})
    with pytest.raises(OutcomeUnknownError, match="unknown field `held`"):
        client.map("builtin.echo", [1])
