"""A stored traceback keeps its causes and frames within a size limit."""

import pytest

from quorate.errors import TaskFailedError
from quorate.node.invocation.errors import TRACEBACK_MAX, to_task_error


def raise_chain(length: int, padding: int) -> None:
    if not length:
        raise ConnectionResetError("root cause " + "x" * padding)
    try:
        raise_chain(length - 1, padding)
    except (OSError, RuntimeError) as error:
        raise RuntimeError(f"level {length} " + "x" * padding) from error


def raise_group() -> None:
    errors: list[Exception] = [KeyError("k" * 20_000), ValueError("second member")]
    raise ExceptionGroup("both failed", errors)


@pytest.mark.parametrize(("length", "padding"), [(1, 100_000), (8, 5_000), (100, 100)])
def test_traceback_keeps_root_cause_and_final_exception(length: int, padding: int) -> None:
    with pytest.raises(RuntimeError) as caught:
        raise_chain(length, padding)
    text = to_task_error(caught.value).traceback
    assert len(text) <= TRACEBACK_MAX + 10
    assert "ConnectionResetError: root cause" in text
    assert f"RuntimeError: level {length}" in text
    assert "in raise_chain" in text


def test_traceback_keeps_every_member_of_an_exception_group() -> None:
    with pytest.raises(ExceptionGroup) as caught:
        raise_group()
    text = to_task_error(caught.value).traceback
    assert all(part in text for part in ("in raise_group", "KeyError", "ValueError: second member"))


def test_uncaught_task_failure_shows_the_remote_traceback() -> None:
    error = TaskFailedError("T1", {"type": "KeyError", "message": "a", "traceback": "line 1\nline 2\n"})
    assert error.__notes__ == ["\nRemote traceback of task or step T1:\nline 1\nline 2"]
