"""Tests for the errors that the state machine detects, which it stores as codes and which users see in English."""

from pathlib import Path

import pytest

import quorate
from quorate.scheduling.messages import details
from quorate.testing import Cluster, replay_journals, save_journal

pytestmark = pytest.mark.quorate(peers=1)

TIMED_OUT = "the task did not finish within 2000 ms of submission"


@quorate.task("detected.stuck", total_timeout=2)
def stuck() -> None:
    raise quorate.Snooze(60)


@quorate.task("detected.echo")
def echo(text: str) -> str:
    return text


@quorate.workflow("detected.report")
def report() -> list[str]:
    """Pass the message of an error to a call, whose arguments every replay must reproduce."""
    with pytest.raises(quorate.TaskFailedError) as caught:
        stuck()
    first = echo(caught.value.message)
    quorate.sleep(100)
    return [first, caught.value.message]


def reword(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(details.MESSAGES, "task.total_timeout", "too slow")


def test_workflow_keeps_the_wording_that_it_first_saw(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.register(stuck, echo, report)
    earlier = report.submit()
    cluster.run(50)
    reword(monkeypatch)
    cluster.evict_workflows()
    assert earlier.result() == [TIMED_OUT, TIMED_OUT]
    assert report.submit().result() == ["too slow", "too slow"]


def test_journal_that_is_saved_after_a_rewording_replays(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    cluster.register(stuck, echo, report)
    handle = report.submit()
    cluster.run(50)
    reword(monkeypatch)
    save_journal(cluster, handle.id, tmp_path)
    replay_journals(tmp_path, stuck, echo, report)


def test_failure_handler_receives_the_error_in_english(cluster: Cluster) -> None:
    @quorate.task("detected.alert")
    def alert() -> str:
        failure = quorate.current().failure
        assert failure is not None
        return failure.message

    cluster.register(stuck, alert)
    handle = stuck.options(on_failure=alert.request()).submit()
    cluster.run(10)
    assert cluster.info(handle.id).failure_result == TIMED_OUT


def test_search_finds_the_wording_of_an_error_in_the_history(cluster: Cluster) -> None:
    cluster.register(stuck, echo)
    handle = stuck.submit()
    cluster.run(echo, "unrelated")
    cluster.run(3_600)
    (found,) = cluster.tasks(search="did not finish within 2000 ms")
    assert (found.id, found.error and found.error.message) == (handle.id, TIMED_OUT)


def test_error_of_a_handler_that_looks_like_a_code_is_shown_as_it_is(cluster: Cluster) -> None:
    text = "a staged value was rejected: not_found.config (name='task.failed')"

    @quorate.task("detected.mimic")
    def mimic() -> None:
        raise quorate.Fail(text)

    cluster.register(mimic)
    with pytest.raises(quorate.TaskFailedError) as caught:
        cluster.run(mimic)
    assert caught.value.message == text
