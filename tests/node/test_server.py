"""Readiness checks of the peer server."""

from quorate.node.server import check_admitted


def test_handshake_rejection_by_other_peers_fails_readiness_check_except_on_leader() -> None:
    assert check_admitted("cluster ID mismatch", is_leader=True).ok
    assert not check_admitted("cluster ID mismatch", is_leader=False).ok
