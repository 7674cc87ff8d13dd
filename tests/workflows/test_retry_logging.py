"""The level at which tasks and steps log a `RetryAfter`."""

import pytest

import quorate
from quorate.testing import Cluster

TWICE = quorate.Retry(max=2)


def poll() -> None:
    if quorate.current().attempt == 1:
        raise quorate.Snooze(1)  # This uses an attempt, but no retry.
    raise quorate.RetryAfter(1)


def list_levels(caplog: pytest.LogCaptureFixture, handler: str) -> list[str]:
    return [record.levelname for record in caplog.records if f" of {handler} failed" in record.getMessage()]


@pytest.mark.parametrize("is_step", [False, True])
@pytest.mark.parametrize(
    ("retry", "levels"), [(quorate.Retry(max=0), ["ERROR"]), (TWICE, ["WARNING", "WARNING", "ERROR"])]
)
def test_requested_retry_is_an_error_only_if_none_is_left(
    cluster: Cluster, caplog: pytest.LogCaptureFixture, retry: quorate.Retry, levels: list[str], is_step: bool
) -> None:
    step = quorate.step("poll", retry=retry)(poll)

    @quorate.workflow("caller")
    def caller() -> None:
        step()

    handler = caller if is_step else quorate.task("poll", retry=retry)(poll)
    cluster.register(handler)
    handle = handler.submit()
    assert handle.exception() is not None
    assert list_levels(caplog, "poll") == levels
    caplog.clear()
    handle.retry()
    assert handle.exception() is not None
    assert list_levels(caplog, "poll") == levels


def test_policy_of_the_submission_decides(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    task = quorate.task("poll", retry=TWICE)(poll)
    cluster.register(task)
    assert task.options(retry=quorate.Retry(max=1)).submit().exception() is not None
    assert list_levels(caplog, "poll") == ["WARNING", "ERROR"]


def test_requested_retry_does_not_hide_another_error(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    @quorate.task("both", retry=TWICE)
    def both() -> None:
        raise ExceptionGroup("two requests", [quorate.RetryAfter(1), KeyError("missing")])

    cluster.register(both)
    assert both.submit().exception() is not None
    assert list_levels(caplog, "both") == ["ERROR"] * 3
