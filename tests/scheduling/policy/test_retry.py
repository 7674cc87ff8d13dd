"""Tests for retry policies and backoff."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import msgpack

from quorate.scheduling.model import ulid
from quorate.scheduling.model.task import Retry, TaskError, split_errors
from quorate.scheduling.policy.retry import (
    PERMANENT_ERRORS,
    is_retryable,
    next_failure_handler_retry_ms,
    next_retry_ms,
    retry_delay_ms,
)

TASK = ulid.make(1, 2)
E = TaskError("E", "it broke")


@given(st.integers(1, 10_000))
def test_default_backoff_doubles_up_to_300_seconds(nth: int) -> None:
    ceiling_ms = min(300_000, 1_000 * 2 ** min(nth, 20))
    assert ceiling_ms / 2 <= retry_delay_ms(Retry(max=9), TASK, nth) <= ceiling_ms


def test_jitter_spreads_simultaneous_retries() -> None:
    delays = {retry_delay_ms(Retry(max=9), ulid.make(1, n), 5) // 100 for n in range(1_000)}
    assert len(delays) > 100


def test_backoff_is_deterministic() -> None:
    assert [retry_delay_ms(Retry(max=9), TASK, nth) for nth in (1, 2, 12)] == [1951, 3863, 284718]


def test_retry_schedule_gives_delays_in_order_and_repeats_the_last_delay() -> None:
    rows = Retry(max=9, schedule=(0.5, 2, 7))
    assert [retry_delay_ms(rows, TASK, nth) for nth in (1, 2, 3, 4, 99)] == [500, 2_000, 7_000, 7_000, 7_000]


@pytest.mark.parametrize("row_s", [math.nan, math.inf, -math.inf, -1.0, 1e300])
def test_extreme_schedule_delays_are_clamped(row_s: float) -> None:
    assert 0 <= retry_delay_ms(Retry(max=1, schedule=(row_s,)), TASK, 1) <= 366 * 24 * 3_600_000


def test_only_errors_listed_in_retry_policy_are_retried() -> None:
    assert is_retryable(Retry(max=1, on=("GatewayDown",)), TaskError("GatewayDown", ""))
    assert not is_retryable(Retry(max=1, on=("GatewayDown",)), TaskError("ValueError", ""))
    assert is_retryable(Retry(max=1), TaskError("ValueError", ""))


def test_retry_limit_does_not_count_the_first_attempt() -> None:
    retry = Retry(max=2, schedule=(1,))
    assert [next_retry_ms(retry, TASK, failures, E) for failures in (1, 2, 3)] == [1_000, 1_000, None]
    assert next_retry_ms(None, TASK, 1, E) is None
    assert next_retry_ms(Retry(max=2, on=("F",)), TASK, 1, E) is None


def written_out(*runs: tuple[int, float]) -> list[float]:
    """Expand (count, minutes) pairs into one delay per retry."""
    return [minutes for count, minutes in runs for _ in range(count)]


@pytest.mark.parametrize(
    ("preset", "minutes"),
    [
        ("online", written_out((2, 0.5), (2, 1), (2, 2), (2, 3), (91, 5))),
        ("on-premises", written_out((2, 2), (1, 4), (6, 15))),
    ],
)
def test_presets_have_documented_delays(preset: str, minutes: list[float]) -> None:
    rule = Retry(preset=preset)
    waits = [next_retry_ms(rule, TASK, failures, E) for failures in range(1, len(minutes) + 2)]
    assert waits == [*[round(row * 60_000) for row in minutes], None]


def test_retry_preset_allows_custom_retry_limit_but_not_custom_delays() -> None:
    assert Retry(max=2, preset="online", on=("E",)).max == 2
    assert msgpack.decode(msgpack.encode(Retry(preset="online")), type=Retry) == Retry(preset="online")
    with pytest.raises(ValueError, match="schedule"):
        Retry(preset="online", schedule=(1,))
    with pytest.raises(ValueError, match="preset"):
        Retry(preset="weekend")


def test_retry_limit_defaults_to_number_of_delays_in_schedule() -> None:
    assert Retry(schedule=(1, 2, 3)).max == 3
    assert Retry(max=9, schedule=(1, 2, 3)).max == 9
    assert Retry(max=0, schedule=(1, 2, 3)).max == 0


def test_retry_error_filter_is_parsed_into_exception_names_and_error_codes() -> None:
    assert split_errors(" Exception1;Exception2:ErrorCode2 ;") == ("Exception1", "Exception2:ErrorCode2")


NAMES = st.sampled_from(("A", "B", "Ab"))
CODES = st.sampled_from(("", "1", "x:y"))


@given(
    on=st.lists(st.tuples(NAMES, CODES), max_size=3),
    kind=NAMES,
    ancestors=st.lists(NAMES, max_size=2),
    code=CODES,
)
def test_retry_error_filter_matches_exception_class_or_base_class_and_error_code(
    on: list[tuple[str, str]], kind: str, ancestors: list[str], code: str
) -> None:
    rule = Retry(max=1, on=tuple(f"{name}:{wanted}" if wanted else name for name, wanted in on))
    named = any(name in (kind, *ancestors) and wanted in ("", code) for name, wanted in on)
    error = TaskError(kind, "", code, classes=tuple(f"app:{name}" for name in ancestors))
    assert is_retryable(rule, error) == (named or not on)


def test_failure_handler_retries_stop_at_limit_or_permanent_error() -> None:
    assert next_failure_handler_retry_ms(TASK, 1, E) is not None
    assert next_failure_handler_retry_ms(TASK, 31, E) is None
    assert all(next_failure_handler_retry_ms(TASK, 1, TaskError(name, "")) is None for name in PERMANENT_ERRORS)
