"""Limits on connections that have not completed the handshake."""

from quorate.node.transport.listener import MAX_PER_ADDRESS, MAX_PER_PEER_ADDRESS, MAX_UNKNOWN, choose_evicted


def list_evicted(addresses: list[str]) -> list[int]:
    """Accept one connection from each address, and return the positions of those that are evicted."""
    pending, evicted = dict[int, str](), []
    for number, address in enumerate(addresses):
        if (oldest := choose_evicted(pending, address, {"peer"})) is not None:
            evicted.append(oldest)
            del pending[oldest]
        pending[number] = address
    return evicted


def test_per_address_limit_evicts_oldest_connection() -> None:
    assert list_evicted(["1.2.3.4"] * (MAX_PER_ADDRESS + 3)) == [0, 1, 2]


def test_connections_from_unknown_addresses_cannot_evict_connections_from_peers() -> None:
    evicted = list_evicted(["peer"] * MAX_PER_PEER_ADDRESS + [f"unknown-{n}" for n in range(MAX_UNKNOWN + 500)])
    assert evicted == list(range(MAX_PER_PEER_ADDRESS, MAX_PER_PEER_ADDRESS + 500))
