"""Readiness checks of the peer server."""

from quorate.node.server import check_admitted


def test_follower_is_not_ready_when_other_peers_reject_its_handshake_but_leader_stays_ready() -> None:
    assert check_admitted("cluster ID mismatch", is_leader=True).ok
    assert not check_admitted("cluster ID mismatch", is_leader=False).ok
