"""Tests for failure classification and the default recovery strategy."""

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from quorate.scheduling.model import ulid
from quorate.scheduling.model.task import Retry, TaskError
from quorate.scheduling.policy.recovery import DefaultRecovery, FailureContext, classify
from quorate.scheduling.policy.retry import FAILURE_HANDLER_RETRY, PERMANENT_ERRORS

CASE = FailureContext(
    failure="handler_error",
    task=ulid.make(1, 1),
    handler="h",
    namespace="default",
    attempt=1,
    failures=1,
    error=TaskError("E", "it broke"),
    retry_override="",
    delay_ms=0,
    retry=None,
    has_failure_handler=False,
    in_failure_handler=False,
    dependents=0,
    ran_ms=5,
)


@given(
    failures=st.integers(1, 40),
    most=st.none() | st.integers(0, 3),
    on=st.sampled_from(((), ("E",), ("Other",), ("Exception",))),
    retry_override=st.sampled_from(("", "fail", "retry")),
    handler=st.booleans(),
    handling=st.booleans(),
    kind=st.sampled_from(("E", "Fail", "BadArguments")),
)
def test_task_fails_by_default_only_after_its_retries_and_failure_handler_have_run(
    failures: int,
    most: int | None,
    on: tuple[str, ...],
    retry_override: str,
    handler: bool,
    handling: bool,
    kind: str,
) -> None:
    context = msgspec.structs.replace(
        CASE,
        failures=failures,
        error=TaskError(kind, "", classes=(f"app:{kind}", "builtins:Exception")),
        retry_override=retry_override,
        retry=None if most is None else Retry(max=most, on=on, schedule=(1,)),
        has_failure_handler=handler,
        in_failure_handler=handling,
    )
    if retry_override == "fail":
        retries = False
    elif handling:
        retries = failures <= FAILURE_HANDLER_RETRY.max and kind not in PERMANENT_ERRORS
    else:
        named = retry_override == "retry" or not on or kind in on or "Exception" in on
        retries = most is not None and failures <= most and named
    expected = "retry" if retries else "failure_handler" if handler and not handling else "fail"
    assert DefaultRecovery().decide(context).action == expected


@given(
    failures=st.integers(1, 20),
    schedule=st.lists(st.integers(0, 900), max_size=4).map(tuple),
    requested_ms=st.none() | st.integers(0, 60_000),
    handling=st.booleans(),
)
def test_explicit_retry_delay_overrides_retry_schedule_which_overrides_exponential_backoff(
    failures: int, schedule: tuple[int, ...], requested_ms: int | None, handling: bool
) -> None:
    """Retries of a task's failure handler do not use the retry schedule of the task itself."""
    context = msgspec.structs.replace(
        CASE,
        failures=failures,
        retry_override="" if requested_ms is None else "retry",
        delay_ms=requested_ms or 0,
        retry=Retry(max=20, schedule=schedule),
        has_failure_handler=handling,
        in_failure_handler=handling,
    )
    decision = DefaultRecovery().decide(context)
    assert decision.action == "retry"
    if requested_ms is not None:
        assert decision.delay_ms == requested_ms
    elif schedule and not handling:
        table = [*schedule, *[schedule[-1]] * 20]
        assert decision.delay_ms == table[failures - 1] * 1_000
    else:
        longest_s = 1
        for _ in range(failures):
            longest_s = min(300, longest_s * 2)
        assert longest_s * 500 <= decision.delay_ms <= longest_s * 1_000


def test_classify_maps_errors_to_failure_types() -> None:
    assert classify(TaskError("TimeoutError", "")) == "timeout"
    assert classify(TaskError("ReadTimeout", "", classes=("app:ReadTimeout", "builtins:TimeoutError"))) == "timeout"
    assert classify(TaskError("MemoryError", "")) == "resources"
    assert classify(TaskError("OSError", "", "ENOSPC")) == "resources"
    assert classify(TaskError("ValueError", "", "ENOSPC")) == "handler_error"
    assert classify(TaskError("ExceptionGroup", "", members=(TaskError("MemoryError", ""),))) == "resources"
