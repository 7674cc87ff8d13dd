"""Readiness checks of the peer server."""

from quorate.node.server import check_admitted


def test_leader_is_ready_even_if_former_members_reject_it() -> None:
    assert check_admitted("cluster ID mismatch", is_leader=True).ok
    assert not check_admitted("cluster ID mismatch", is_leader=False).ok
