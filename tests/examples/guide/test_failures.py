"""Run the failure handling and circuit breaker examples on a real peer."""

from collections.abc import Iterator

import pytest

import quorate
from examples.guide import breakers, failures
from quorate.scheduling.model.handler import HandlerDefinition
from tests.live.processes import LiveCluster

HANDLERS: list[HandlerDefinition] = [*failures.HANDLERS, *breakers.HANDLERS]


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    cluster = LiveCluster(tmp_path_factory.mktemp("failing"), "a")
    with quorate.Peer(cluster.file, "a", HANDLERS) as peer, quorate.Client([peer.url]) as client:
        yield client


def test_failure_handling_example_returns_expected_results(client: quorate.Client) -> None:
    paid, error, handled, seen = failures.run(client)
    assert (paid, seen) == ("o-1 is paid", "seen at attempt 3")
    assert (error.type, error.message, error.code) == ("Fail", "o-1 has no address", "ADDRESS")
    assert handled == "notified the customer of o-1: o-1 has no address (ADDRESS)"


def test_open_circuit_breaker_delays_task_until_trial_attempt_succeeds(client: quorate.Client) -> None:
    assert breakers.run(client) == ["open", "circuit_open", "o-3 is paid"]
