"""The ready-made workflows on a real peer."""

from collections.abc import Iterator

import pytest

import quorate
from bench.handlers import echo, total
from quorate import patterns
from tests.live.processes import LiveCluster

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    peer = LiveCluster(tmp_path_factory.mktemp("peer"), "a", "modules: [bench.handlers]\n")
    with peer.running(), quorate.Client(peer.url("a")) as client:
        yield client


def test_map_reduce_over_no_items_reduces_an_empty_list(client: quorate.Client) -> None:
    assert client.submit(patterns.map_reduce([], map=echo, reduce=total)).result(60) == 0


@pytest.mark.timeout(300)
def test_map_reduce_over_10000_items_is_split(client: quorate.Client) -> None:
    handle = client.submit(patterns.map_reduce(range(10_000), map=echo, reduce=total, max_parallel=100))
    assert handle.result(240) == sum(range(10_000))
    assert len(list(client.tasks(parent=handle.id, handler="builtin.batch"))) == 20
