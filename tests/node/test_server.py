"""What a peer says of itself from its start on."""

from quorate.node.server import check_admitted


def test_a_recovered_peer_is_ready_though_those_it_left_turn_it_away() -> None:
    assert check_admitted("it says: two clusters of one name", is_leader=True).ok
    assert not check_admitted("it says: two clusters of one name", is_leader=False).ok
