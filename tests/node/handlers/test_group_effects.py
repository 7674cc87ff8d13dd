"""Tests of child tasks that a handler submits while its own task belongs to a task group."""

import msgspec
import pytest

from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import DEFAULT_STAGING, InvalidEffectError, verify_child_effects
from quorate.scheduling.model import ulid
from tests.node.workers.harness import make_attempt

GROUP = ulid.make(5, 5)


class RawRequest:
    def __init__(self, request: dict[str, object]) -> None:
        self._request = request

    def request(self) -> dict[str, object]:
        return self._request


def context_in(mode: str) -> Context:
    return Context(msgspec.structs.replace(make_attempt("t.add"), group=GROUP, mode=mode), DEFAULT_STAGING)


def test_child_task_joins_group_of_its_parent_unless_submitted_as_detached() -> None:
    context = context_in("parallel")
    context.submit("t.add", a=1)
    context.submit_detached("t.add", a=2)
    member, detached = context.staged
    assert member.options is not None
    assert (member.options.group, member.options.stage) == (GROUP, "child")
    assert detached.options is None


def test_child_task_can_have_compensation_only_in_saga() -> None:
    context = context_in("saga")
    compensation = {"handler": "t.undo", "args": [{"$result": "self"}]}
    context.submit(RawRequest({"handler": "t.add", "args": {"a": 1}, "compensate": compensation}))
    (task,) = context.staged
    assert task.options is not None
    assert task.options.compensate is not None
    assert task.options.compensate.needs == (task.id,)
    with pytest.raises(InvalidEffectError, match="compensate"):
        context_in("parallel").submit(RawRequest({"handler": "t.add", "compensate": compensation}))


def test_child_process_cannot_add_tasks_to_another_group() -> None:
    context = context_in("parallel")
    context.submit("t.add", a=1)
    other = msgspec.structs.replace(make_attempt("t.add"), group="")
    assert "group" in verify_child_effects(other, DEFAULT_STAGING, context.staged, ())
