"""Tests for submissions that have waited in an outbox."""

from quorate.scheduling.model.task import TaskOptions
from tests.consensus.fsm.harness import LogHarness, new


def test_time_in_the_outbox_counts_towards_the_delay(log: LogHarness) -> None:
    options = TaskOptions(expires_in_ms=3_000)
    log.submit(new(1, delay_ms=2_000, waited_ms=1_200, options=options), new(2, delay_ms=2_000, waited_ms=2_500))
    log.wait(700)
    assert (log.state(1), log.state(2)) == ("scheduled", "ready")
    log.wait(200)
    assert log.state(1) == "ready"
