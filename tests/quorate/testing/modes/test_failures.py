"""A failure in a test mode fails the test, unless the test has noticed it."""

import contextlib
import uuid

import pytest

import quorate
from quorate.testing import override_mode, submitted_tasks, take_failures

cleaned: list[str] = []


@quorate.task("modes.clean_up")
def clean_up() -> None:
    cleaned.append(quorate.current().task)


@quorate.task("modes.buggy", on_failure=clean_up.request())
def buggy() -> None:
    raise KeyError("customer")


@quorate.step
def check_total(total: object) -> None:
    assert total, "no total"


def test_unnoticed_failure_fails_the_test_with_its_traceback() -> None:
    with pytest.raises(AssertionError, match=r"(?s)1 task has failed.*in buggy.*KeyError"), override_mode("inline"):
        assert buggy.submit().done()


def test_failure_that_the_test_has_seen_is_expected() -> None:
    with override_mode("inline"):
        with pytest.raises(KeyError):
            buggy.submit().result()
        assert buggy.submit().exception() is not None
        handle = buggy.submit()
        assert [task.id for task in take_failures()] == [handle.id] == cleaned[-1:]
        assert take_failures() == []


def test_failure_that_a_workflow_handles_is_expected() -> None:
    @quorate.workflow("modes.tolerant")
    def tolerant() -> None:
        with contextlib.suppress(KeyError):
            buggy()

    with override_mode("inline"):
        tolerant.submit()
        assert [task.state for task in submitted_tasks()] == ["succeeded", "failed"]


def test_failed_assertion_is_reported_although_a_workflow_hides_it() -> None:
    @quorate.workflow("modes.careless")
    def careless() -> None:
        with contextlib.suppress(Exception):
            check_total(0)

    with pytest.raises(AssertionError, match=r"(?s)An assertion failed in.*no total"), override_mode("inline"):
        careless.submit()


def test_diverged_workflow_is_reported() -> None:
    @quorate.workflow("modes.random")
    def random() -> None:
        check_total(str(uuid.uuid4()))

    with pytest.raises(AssertionError, match="has diverged"), override_mode("inline"):
        random.submit()


@pytest.mark.parametrize("kind", [KeyboardInterrupt, pytest.fail.Exception])
def test_exception_that_ends_a_test_leaves_the_call_without_a_retry(kind: type[BaseException]) -> None:
    attempts = []

    @quorate.task("modes.interrupted", retry=quorate.Retry(max=3))
    def interrupted() -> None:
        attempts.append(0)
        raise kind("stop")

    with pytest.raises(kind), override_mode("inline"):
        interrupted.submit()
    assert attempts == [0]
