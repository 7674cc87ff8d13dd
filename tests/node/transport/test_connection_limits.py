"""Limits on connections that have not completed the handshake."""

from quorate.node.transport.connection_limits import (
    MAX_PER_ADDRESS,
    MAX_PER_PEER_ADDRESS,
    MAX_UNKNOWN,
    HandshakeLimiter,
)


def test_per_address_limit_evicts_oldest_connection() -> None:
    limiter, evicted = HandshakeLimiter(lambda _: False), list[int]()
    for n in range(MAX_PER_ADDRESS + 3):
        limiter.acquire("1.2.3.4", lambda n=n: evicted.append(n))  # type: ignore[misc]  # Binds the loop variable.
    assert evicted == [0, 1, 2]
    assert len(limiter) == MAX_PER_ADDRESS


def test_connections_from_unknown_addresses_cannot_evict_connections_from_peers() -> None:
    limiter, evicted = HandshakeLimiter(lambda address: address == "peer"), list[str]()
    for _ in range(MAX_PER_PEER_ADDRESS):
        limiter.acquire("peer", lambda: evicted.append("peer"))
    for n in range(MAX_UNKNOWN + 500):
        limiter.acquire(f"unknown-{n}", lambda: evicted.append("unknown"))
    assert evicted == ["unknown"] * 500
    assert len(limiter) == MAX_UNKNOWN + MAX_PER_PEER_ADDRESS


def test_releasing_a_connection_slot_twice_is_harmless() -> None:
    limiter, evicted = HandshakeLimiter(lambda _: False), list[int]()
    held = [limiter.acquire("1.2.3.4", lambda: evicted.append(1)) for _ in range(MAX_PER_ADDRESS)]
    limiter.release(held[0])
    limiter.release(held[0])
    limiter.acquire("1.2.3.4", lambda: evicted.append(1))
    assert evicted == []
