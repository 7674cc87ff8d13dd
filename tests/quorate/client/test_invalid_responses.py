"""Tests for successful responses that do not match their schema."""

from collections.abc import Callable

import pytest

from quorate import Client, InvalidResponseError, OutcomeUnknownError
from quorate.cli import main
from quorate.client.protocol.responses import decode_wait_line
from tests.quorate.fake_cluster import FakeCluster

NOOP = {"handler": "builtin.noop"}
Call = Callable[[Client], object]
READS: dict[str, Call] = {
    "cluster": lambda client: client.cluster(),
    "kv": lambda client: client.kv.get("k"),
    "list": lambda client: list(client.tasks()),
    "preview": lambda client: client.bulk.preview("cancel", all=True),
}
WRITES: dict[str, Call] = {
    "submit": lambda client: client.submit(NOOP),
    "batch": lambda client: client.submit_many([NOOP, NOOP]),
    "stream": lambda client: client.map("builtin.echo", [1]),
    "kv": lambda client: client.kv.put("k", 1),
    "outbox": lambda client: client.outbox.put(NOOP),
}


@pytest.fixture(autouse=True)
def invalid_response(cluster: FakeCluster) -> None:
    cluster.peers[0].script.append((202, {}, {}))


@pytest.mark.parametrize("name", READS)
def test_read_raises_invalid_response_error(client: Client, name: str) -> None:
    with pytest.raises(InvalidResponseError, match="invalid response to"):
        READS[name](client)


@pytest.mark.parametrize("name", WRITES)
def test_malformed_response_to_write_is_reported_as_unknown_outcome(client: Client, name: str) -> None:
    with pytest.raises(OutcomeUnknownError, match="invalid response to"):
        WRITES[name](client)


@pytest.mark.parametrize("line", [b"{}", b"<html>", b'{"id": "\xff"}'])
def test_malformed_line_in_wait_response_raises_invalid_response_error(line: bytes) -> None:
    with pytest.raises(InvalidResponseError):
        decode_wait_line(line)


def test_malformed_task_in_response_makes_result_raise_instead_of_hanging(client: Client, cluster: FakeCluster) -> None:
    cluster.peers[0].script.clear()
    handle = client.options(held=True).submit("builtin.noop")
    cluster.finish(handle.id, attempt="first")
    with pytest.raises(InvalidResponseError, match="attempt"):
        handle.result(timeout=10)


def test_cli_exits_with_unknown_outcome_code_on_malformed_response_to_write(
    cluster: FakeCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["kv", "put", "k", "1", "--endpoints", cluster.endpoints[0]]) == 6
    assert "may have been applied" in capsys.readouterr().err
