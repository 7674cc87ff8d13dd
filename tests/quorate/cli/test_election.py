"""A candidate in an election is there to outlast outages."""

from unittest.mock import Mock

import pytest

from quorate.client.standby import retry_during_outage
from quorate.errors import ConnectError, OutcomeUnknownError, RequestRejectedError


def test_a_candidate_asks_again_while_no_peer_can_say_and_not_after_a_refusal() -> None:
    refusal = RequestRejectedError(403, {"detail": "not yours"})
    campaign = Mock(side_effect=[ConnectError("nobody"), OutcomeUnknownError("no answer"), "grant", refusal])
    told: list[str] = []
    assert retry_during_outage(campaign, told.append, pause_s=0) == "grant"
    assert told == ["nobody; asking again", "no answer; asking again"]
    with pytest.raises(RequestRejectedError, match="not yours"):
        retry_during_outage(campaign, told.append, pause_s=0)
    assert campaign.call_count == 4
