"""Tests for failover decisions."""

import pytest

from quorate.api.endpoint import RetrySafety
from quorate.client.protocol.failover import PEER_TIMEOUT_S, EndpointPool, Failover
from quorate.client.protocol.messages import ClientRequest, ClientResponse
from quorate.errors import ConnectError, NoQuorumError, NotFoundError, OutcomeUnknownError


def test_peer_timeout_doubles_after_each_failure() -> None:
    """If the per-peer timeout never grew, a request could not succeed when every peer is slower than that timeout."""
    request = ClientRequest("POST", "/v1/sessions/s/renew", RetrySafety.IDEMPOTENT, peer_timeout_s=0.3)
    now = 100.0
    failover = Failover(request, EndpointPool(("a", "b")), deadline=now + 60, connect_by=now + 60)
    timeouts: dict[str, list[float]] = {"a": [], "b": []}
    for _ in range(12):
        attempt = failover.next_attempt(now)
        timeouts[attempt.endpoint].append(round(attempt.timeout_s, 3))
        now += attempt.pause_s + attempt.timeout_s
        failover.on_no_response(attempt.endpoint, "silent", now)
    assert timeouts["a"] == timeouts["b"] == [0.3, 0.6, 1.2, 2.4, 4.8, PEER_TIMEOUT_S]


def peer_error(status: int) -> ClientResponse:
    return ClientResponse(status, {}, b'{"type": "urn:quorate:problem:example", "detail": "rejected by a peer"}')


def start_failover(effect: RetrySafety) -> Failover:
    failover = Failover(ClientRequest("POST", "/", effect), EndpointPool(("a", "b")), deadline=20.0, connect_by=20.0)
    failover.next_attempt(0.0)
    return failover


def test_conflict_on_retry_after_lost_response_is_reported_as_unknown_outcome() -> None:
    failover = start_failover(RetrySafety.NOT_IDEMPOTENT)
    failover.on_no_response("a", "broken", 1.0)
    with pytest.raises(OutcomeUnknownError):
        failover.on_response("b", peer_error(409), 2.0)


@pytest.mark.parametrize(("is_retry", "expected"), [(False, NotFoundError), (True, OutcomeUnknownError)])
def test_missing_object_is_an_unknown_outcome_only_if_an_earlier_attempt_may_have_deleted_it(
    is_retry: bool, expected: type[Exception]
) -> None:
    request = ClientRequest("DELETE", "/", RetrySafety.NOT_IDEMPOTENT)
    failover = Failover(request, EndpointPool(("a", "b")), deadline=20.0, connect_by=20.0)
    if is_retry:
        failover.on_no_response("a", "broken", 1.0)
    with pytest.raises(expected):
        failover.on_response("b", peer_error(404), 2.0)


def test_client_raises_no_quorum_error_when_one_peer_returns_503_and_another_times_out() -> None:
    failover = start_failover(RetrySafety.READ_ONLY)
    assert not failover.on_response("a", peer_error(503), 1.0)
    failover.on_no_response("b", "silent", 2.0)
    with pytest.raises(NoQuorumError):
        failover.next_attempt(20.0)


def test_every_peer_is_tried_before_connect_error() -> None:
    """Each powered-off host takes a full connection timeout, but the client must still try the remaining peers."""
    now = 100.0
    failover = Failover(
        ClientRequest("GET", "/v1/cluster", RetrySafety.READ_ONLY),
        EndpointPool(("a", "b", "c")),
        now + 60,
        connect_by=now + 2,
    )
    for expected in "abc":
        assert failover.next_attempt(now).endpoint == expected
        now += 2.0
        failover.on_unreachable(expected, "no connection within 2 s", now)
    with pytest.raises(ConnectError):
        failover.next_attempt(now)
