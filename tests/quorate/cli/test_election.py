"""Tests for how an election candidate handles cluster outages."""

from unittest.mock import Mock

import pytest

from quorate.client.standby import retry_during_outage
from quorate.errors import ConnectError, OutcomeUnknownError, RequestRejectedError


def test_election_candidate_retries_after_outage_but_not_after_rejected_request(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorate.client.standby.RETRY_DELAY_S", 0)
    rejection = RequestRejectedError(403, {"detail": "not yours"})
    campaign = Mock(side_effect=[ConnectError("unreachable"), OutcomeUnknownError("no answer"), "grant", rejection])
    messages: list[str] = []
    assert retry_during_outage(campaign, messages.append) == "grant"
    assert messages == ["unreachable; retrying", "no answer; retrying"]
    with pytest.raises(RequestRejectedError, match="not yours"):
        retry_during_outage(campaign, messages.append)
    assert campaign.call_count == 4
