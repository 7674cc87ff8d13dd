"""Handler behavior when the peer is partitioned from the quorum."""

import asyncio

import pytest

from quorate.guards import FenceRejectedError
from quorate.guards.fence import require_fence
from quorate.node.handlers.context import Context, current
from quorate.node.handlers.effects import DEFAULT_STAGING
from quorate.node.invocation.calls import invoke_handler
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.options import OnPartition
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Returned, Succeeded, TaskId


def attempt(mode: OnPartition, fence: int = 7) -> Attempt:
    return Attempt(
        TaskId("0" * 26), "h", b"{}", 1, fence, 0, 0, {}, "default", "default", "", {}, "", on_partition=mode
    )


async def awaits() -> bool:
    await asyncio.sleep(0)
    return current().lost.is_set()


def sleeps() -> bool:
    context = current()
    if not context.sleep(0.001):
        raise InterruptedError
    return context.lost.is_set()


@pytest.mark.parametrize("function", [awaits, sleeps])
@pytest.mark.parametrize(
    ("mode", "expected"),
    [("stop", Returned("lost")), ("finish", b"true"), ("continue", b"true")],
    ids=lambda v: str(v)[:8],
)
def test_lost_lease_stops_handler_only_if_on_partition_option_is_stop(
    function: object, mode: OnPartition, expected: AttemptOutcome | bytes
) -> None:
    context = Context(attempt(mode), DEFAULT_STAGING)
    context.lost.set("lost")
    actual = invoke_handler(Handler("h", function), context)  # type: ignore[arg-type]
    assert (actual.result if isinstance(actual, Succeeded) else actual) == expected


def test_attempt_in_minority_partition_has_no_fencing_token() -> None:
    fence = Context(attempt("continue", fence=0), DEFAULT_STAGING).fence
    assert fence is None
    with pytest.raises(FenceRejectedError):
        require_fence("the till", fence)
