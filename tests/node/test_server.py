"""Readiness checks and advertised slots of the peer server."""

import pytest

from quorate.node.server import SlotFilter, check_admitted


def test_follower_is_not_ready_when_other_peers_reject_its_handshake_but_leader_stays_ready() -> None:
    assert check_admitted("cluster ID mismatch", is_leader=True).ok
    assert not check_admitted("cluster ID mismatch", is_leader=False).ok


@pytest.mark.parametrize(
    ("samples", "advertised"),
    [
        pytest.param([64, 8, 64], [64, 64, 64], id="one low sample is ignored"),
        pytest.param([64, 8, 8], [64, 64, 8], id="the second low sample counts"),
        pytest.param([8, 64], [8, 64], id="an increase counts at once"),
        pytest.param([64, 0, 8], [64, 0, 8], id="losing all workers counts at once"),
    ],
)
def test_slot_filter_ignores_only_a_single_low_sample(samples: list[int], advertised: list[int]) -> None:
    assert list(map(SlotFilter().update, samples)) == advertised
