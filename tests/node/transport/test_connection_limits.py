"""Laws of the room for connections that have not said who they are."""

from quorate.node.transport.connection_limits import (
    MAX_PER_ADDRESS,
    MAX_PER_PEER_ADDRESS,
    MAX_UNKNOWN,
    HandshakeLimiter,
)


def test_a_newcomer_takes_the_place_of_the_one_that_waited_longest() -> None:
    places, out = HandshakeLimiter(lambda _: False), list[int]()
    for n in range(MAX_PER_ADDRESS + 3):
        places.acquire("1.2.3.4", lambda n=n: out.append(n))  # type: ignore[misc]  # the loop's value, kept
    assert out == [0, 1, 2]
    assert len(places) == MAX_PER_ADDRESS


def test_strangers_together_have_a_limit_and_never_take_a_peers_place() -> None:
    places, out = HandshakeLimiter(lambda address: address == "peer"), list[str]()
    for _ in range(MAX_PER_PEER_ADDRESS):
        places.acquire("peer", lambda: out.append("peer"))
    for n in range(MAX_UNKNOWN + 500):
        places.acquire(f"stranger-{n}", lambda: out.append("stranger"))
    assert out == ["stranger"] * 500
    assert len(places) == MAX_UNKNOWN + MAX_PER_PEER_ADDRESS


def test_who_leaves_frees_the_place_once() -> None:
    places, out = HandshakeLimiter(lambda _: False), list[int]()
    held = [places.acquire("1.2.3.4", lambda: out.append(1)) for _ in range(MAX_PER_ADDRESS)]
    places.release(held[0])
    places.release(held[0])
    places.acquire("1.2.3.4", lambda: out.append(1))
    assert out == []
