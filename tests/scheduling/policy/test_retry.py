"""When a failed attempt is tried again."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.scheduling.model import ulid
from quorate.scheduling.model.task import Retry, TaskError
from quorate.scheduling.policy.retry import (
    PERMANENT_ERRORS,
    is_retryable,
    next_failure_handler_retry_ms,
    next_retry_ms,
    resolve_retry,
    retry_delay_ms,
    split_errors,
)

TASK = ulid.make(1, 2)
E = TaskError("E", "it broke")


@given(st.integers(1, 10_000))
def test_without_a_schedule_the_delay_doubles_from_one_second_to_three_hundred(nth: int) -> None:
    ceiling_ms = min(300_000, 1_000 * 2 ** min(nth, 20))
    assert ceiling_ms / 2 <= retry_delay_ms(Retry(max=9), TASK, nth) <= ceiling_ms


def test_a_crowd_that_failed_together_comes_back_apart() -> None:
    delays = {retry_delay_ms(Retry(max=9), ulid.make(1, n), 5) // 100 for n in range(1_000)}
    assert len(delays) > 100


def test_the_delay_is_the_same_on_every_peer() -> None:
    assert [retry_delay_ms(Retry(max=9), TASK, nth) for nth in (1, 2, 12)] == [1951, 3863, 284718]


def test_row_n_of_the_schedule_is_the_delay_before_retry_n_and_the_last_repeats() -> None:
    rows = Retry(max=9, schedule=(0.5, 2, 7))
    assert [retry_delay_ms(rows, TASK, nth) for nth in (1, 2, 3, 4, 99)] == [500, 2_000, 7_000, 7_000, 7_000]


@pytest.mark.parametrize("row_s", [math.nan, math.inf, -math.inf, -1.0, 1e300])
def test_a_delay_is_a_finite_number_whatever_the_schedule_says(row_s: float) -> None:
    assert 0 <= retry_delay_ms(Retry(max=1, schedule=(row_s,)), TASK, 1) <= 366 * 24 * 3_600_000


def test_only_listed_types_of_errors_are_retried_and_all_if_none_is_listed() -> None:
    assert is_retryable(Retry(max=1, on=("GatewayDown",)), TaskError("GatewayDown", ""))
    assert not is_retryable(Retry(max=1, on=("GatewayDown",)), TaskError("ValueError", ""))
    assert is_retryable(Retry(max=1), TaskError("ValueError", ""))


def test_max_counts_retries_not_attempts() -> None:
    retry = Retry(max=2, schedule=(1,))
    assert [next_retry_ms(retry, TASK, failures, E) for failures in (1, 2, 3)] == [1_000, 1_000, None]
    assert next_retry_ms(None, TASK, 1, E) is None
    assert next_retry_ms(Retry(max=2, on=("F",)), TASK, 1, E) is None


def written_out(*runs: tuple[int, float]) -> list[float]:
    """Minutes before each retry, row by row, as the table says it."""
    return [minutes for count, minutes in runs for _ in range(count)]


@pytest.mark.parametrize(
    ("preset", "minutes"),
    [
        ("online", written_out((2, 0.5), (2, 1), (2, 2), (2, 3), (91, 5))),
        ("on-premises", written_out((2, 2), (1, 4), (6, 15))),
    ],
)
def test_the_ready_made_tables_row_by_row(preset: str, minutes: list[float]) -> None:
    rule = resolve_retry(Retry(preset=preset))
    waits = [next_retry_ms(rule, TASK, failures, E) for failures in range(1, len(minutes) + 2)]
    assert waits == [*[round(row * 60_000) for row in minutes], None]


def test_a_preset_keeps_its_rows_under_a_max_of_ones_own_and_tolerates_no_other_rows() -> None:
    assert resolve_retry(Retry(max=2, preset="online", on=("E",))).max == 2
    assert resolve_retry(resolve_retry(Retry(preset="online"))) == resolve_retry(Retry(preset="online"))
    with pytest.raises(ValueError, match="schedule"):
        resolve_retry(Retry(preset="online", schedule=(1,)))
    with pytest.raises(ValueError, match="preset"):
        resolve_retry(Retry(preset="weekend"))


def test_rows_without_a_max_are_each_used_once() -> None:
    assert resolve_retry(Retry(schedule=(1, 2, 3))).max == 3
    assert resolve_retry(Retry(max=9, schedule=(1, 2, 3))).max == 9


def test_the_text_form_names_errors_with_and_without_codes() -> None:
    assert split_errors(" Exception1;Exception2:ErrorCode2 ;") == ("Exception1", "Exception2:ErrorCode2")


NAMES = st.sampled_from(("A", "B", "A.b"))
CODES = st.sampled_from(("", "1", "x:y"))


@given(
    on=st.lists(st.tuples(NAMES, CODES), max_size=3),
    kind=NAMES,
    ancestors=st.lists(NAMES, max_size=2),
    code=CODES,
)
def test_an_error_is_retried_if_the_list_names_its_class_or_an_ancestor_and_its_code_if_it_names_one(
    on: list[tuple[str, str]], kind: str, ancestors: list[str], code: str
) -> None:
    rule = Retry(max=1, on=tuple(f"{name}:{wanted}" if wanted else name for name, wanted in on))
    named = any(name in (kind, *ancestors) and wanted in ("", code) for name, wanted in on)
    assert is_retryable(rule, TaskError(kind, "", code), tuple(ancestors)) == (named or not on)


def test_a_failure_handler_is_retried_on_almost_every_error_but_not_for_ever() -> None:
    assert next_failure_handler_retry_ms(TASK, 1, E) is not None
    assert next_failure_handler_retry_ms(TASK, 31, E) is None
    assert all(next_failure_handler_retry_ms(TASK, 1, TaskError(name, "")) is None for name in PERMANENT_ERRORS)
