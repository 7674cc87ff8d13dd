"""A leader that fails check-quorum starts the next election, in case its followers can still hear it."""

import pytest

from quorate.consensus.protocol.messages import TimeoutNow
from tests.consensus.raft.scripted import leader, reply


@pytest.mark.parametrize(
    ("peers", "responsive", "successors"), [(2, "", []), (3, "", ["b"]), (4, "b", []), (5, "b", ["c"])]
)
def test_leader_asks_a_silent_voter_to_campaign_if_the_silent_ones_are_a_majority(
    peers: int, responsive: str, successors: list[str]
) -> None:
    solo = leader(peers)
    for _ in range(20):
        solo.now += 0.11
        solo.step()
        for peer in responsive:
            reply(solo, peer)
    assert not solo.raft.leading
    assert [peer for peer, message in solo.sent if isinstance(message, TimeoutNow)] == successors
