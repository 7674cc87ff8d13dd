"""Tests for submissions that have waited in an outbox, or that an outbox may have delivered before."""

from collections.abc import Iterator
from typing import Any

import pytest

from quorate.consensus.islands.outbox import hold_in_doubt
from quorate.consensus.protocol.commands import MakeReady, RetryTask
from quorate.scheduling.model.task import NewTask, TaskOptions
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, new, ready_head

UNIQUE = TaskOptions(unique_key="u")


def doubtful(number: int, **overrides: Any) -> NewTask:
    return hold_in_doubt(new(number, **overrides))


@pytest.fixture
def log() -> Iterator[LogHarness]:
    harness = LogHarness()
    harness.open()
    yield harness
    check_invariants(harness.machine)


def test_time_in_the_outbox_counts_towards_the_delay(log: LogHarness) -> None:
    options = TaskOptions(expires_in_ms=3_000)
    log.submit(new(1, delay_ms=2_000, waited_ms=1_200, options=options), new(2, delay_ms=2_000, waited_ms=2_500))
    log.wait(700)
    assert (log.state(1), log.state(2)) == ("scheduled", "ready")
    log.wait(200)
    assert log.state(1) == "ready"


def test_task_in_doubt_is_held_and_absorbs_no_submission(log: LogHarness) -> None:
    log.submit(doubtful(1, options=UNIQUE))
    assert log.submit(new(2, options=UNIQUE)) == [id_of(2)]
    assert (log.state(1), log.task(1).reason, log.state(2)) == ("held", "in_doubt", "ready")


def test_debounced_submissions_are_merged_instead_of_being_held(log: LogHarness) -> None:
    debounced = TaskOptions(unique_key="u", debounce_ms=1)
    ids = log.submit(doubtful(1, options=UNIQUE), doubtful(2, options=debounced), doubtful(3, options=debounced))
    log.wait(10)
    assert (ids, log.state(1), log.state(2)) == ([id_of(1), id_of(2), id_of(2)], "held", "ready")


def test_release_is_rejected_if_the_holder_of_the_unique_key_depends_on_the_task(log: LogHarness) -> None:
    log.submit(doubtful(1, options=UNIQUE))
    log.submit(new(2, after=[1], options=UNIQUE))
    log.rejected(MakeReady(id_of(1)), "unique_key_taken")


def test_dependent_of_a_task_in_doubt_absorbs_no_submission(log: LogHarness) -> None:
    log.submit(doubtful(1), doubtful(2, after=[1], options=UNIQUE))
    assert log.submit(new(3, options=UNIQUE)) == [id_of(3)]


def test_released_task_takes_its_unique_key(log: LogHarness) -> None:
    log.submit(doubtful(1, options=UNIQUE))
    log.done(MakeReady(id_of(1)))
    assert log.submit(new(2, options=UNIQUE)) == [id_of(1)]


def test_released_task_waits_for_the_holder_of_its_unique_key(log: LogHarness) -> None:
    log.submit(doubtful(1, options=UNIQUE))
    log.submit(new(2, options=UNIQUE))
    log.claim(2)
    log.done(MakeReady(id_of(1)))
    check_invariants(log.machine)
    assert not ready_head(log.machine, ["h"], 1)
    log.succeed(2)
    assert ready_head(log.machine, ["h"], 1) == [log.task(1)]


def test_retried_task_takes_the_unique_key_that_was_withheld(log: LogHarness) -> None:
    log.submit(new(1), doubtful(2, after=[1], options=UNIQUE))
    log.claim(1)
    log.fail(1)
    assert log.state(2) == "failed"
    log.done(RetryTask(id_of(1), b"", log.machine.index))
    log.done(RetryTask(id_of(2), b"", log.machine.index))
    assert log.submit(new(3, options=UNIQUE)) == [id_of(2)]
