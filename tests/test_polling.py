"""Tests of the polling functions that other tests use."""

import asyncio

import pytest

from tests.polling import eventually, eventually_async


def test_eventually_returns_first_truthy_value() -> None:
    results = iter([0, 0, 7])
    assert eventually(lambda: next(results), within_s=5, what="a seven") == 7


def test_timeout_reports_condition_and_last_value() -> None:
    with pytest.raises(AssertionError, match=r"timed out after 0\.02 s waiting for: a leader \(last seen: None\)"):
        eventually(lambda: None, within_s=0.02, what="a leader")


def test_eventually_retries_after_assertion_error() -> None:
    results = iter([False, True])

    def predicate() -> str:
        assert next(results), "still following"
        return "leader"

    assert eventually(predicate, within_s=5, what="a leader") == "leader"


def test_eventually_propagates_other_exceptions() -> None:
    def predicate() -> bool:
        raise ConnectionRefusedError

    with pytest.raises(ConnectionRefusedError):
        eventually(predicate, within_s=60, what="an answer")


async def test_eventually_async_does_not_block_loop() -> None:
    happened = asyncio.Event()
    asyncio.get_running_loop().call_soon(happened.set)

    async def predicate() -> bool:
        return happened.is_set()

    assert await eventually_async(predicate, within_s=5, what="the event")


async def test_eventually_async_cancels_hanging_predicate() -> None:
    async def predicate() -> bool:
        await asyncio.Event().wait()
        return True

    with pytest.raises(
        AssertionError, match=r"timed out after 0\.02 s waiting for: an answer \(last seen: 'no answer'\)"
    ):
        await eventually_async(predicate, within_s=0.02, what="an answer")


async def test_eventually_async_propagates_predicate_timeout() -> None:
    async def predicate() -> bool:
        raise TimeoutError("the peer did not answer")

    with pytest.raises(TimeoutError, match="the peer did not answer"):
        await eventually_async(predicate, within_s=60, what="an answer")
