"""Whom a call asks, and for how long."""

import pytest

from quorate.client.protocol.endpoints import EndpointPool
from quorate.client.protocol.failover import PEER_TIMEOUT_S, Failover
from quorate.client.protocol.messages import ClientRequest, ClientResponse, Effect
from quorate.errors import ConnectError, NoQuorumError, OutcomeUnknownError


def test_an_impatient_call_waits_longer_for_each_peer_when_all_were_too_slow() -> None:
    """Else a cluster on a busy machine, whose every answer takes half a second, would never be heard."""
    call = ClientRequest("POST", "/v1/sessions/s/renew", Effect.SAFE, peer_timeout_s=0.3)
    now = 100.0
    attempts = Failover(call, EndpointPool(("a", "b")), deadline=now + 60, connect_by=now + 60)
    patience: dict[str, list[float]] = {"a": [], "b": []}
    for _ in range(12):
        attempt = attempts.next_attempt(now)
        patience[attempt.endpoint].append(round(attempt.timeout_s, 3))
        now += attempt.pause_s + attempt.timeout_s
        attempts.on_no_response(attempt.endpoint, "silent", now)
    assert patience["a"] == patience["b"] == [0.3, 0.6, 1.2, 2.4, 4.8, PEER_TIMEOUT_S]


def start_failover(effect: Effect) -> Failover:
    attempts = Failover(ClientRequest("POST", "/", effect), EndpointPool(("a", "b")), deadline=20.0, connect_by=20.0)
    attempts.next_attempt(0.0)
    return attempts


def test_a_conflict_after_a_lost_answer_may_be_with_the_first_try() -> None:
    attempts = start_failover(Effect.ONCE)
    attempts.on_no_response("a", "broken", 1.0)
    with pytest.raises(OutcomeUnknownError):
        attempts.on_response("b", ClientResponse(409, {}, b""), 2.0)


def test_one_peer_that_reaches_no_majority_says_more_than_another_that_says_nothing() -> None:
    """Else it would read as if no peer ran."""
    attempts = start_failover(Effect.READ)
    assert not attempts.on_response("a", ClientResponse(503, {}, b""), 1.0)
    attempts.on_no_response("b", "silent", 2.0)
    with pytest.raises(NoQuorumError):
        attempts.next_attempt(20.0)


def test_every_peer_is_tried_before_a_cluster_is_given_up_as_out_of_reach() -> None:
    """Machines without power answer nothing at all, and each costs the time of a connection."""
    now = 100.0
    attempts = Failover(
        ClientRequest("GET", "/v1/cluster", Effect.READ), EndpointPool(("a", "b", "c")), now + 60, connect_by=now + 2
    )
    for expected in "abc":
        assert attempts.next_attempt(now).endpoint == expected
        now += 2.0
        attempts.on_unreachable(expected, "no connection within 2 s", now)
    with pytest.raises(ConnectError):
        attempts.next_attempt(now)
