"""What a member of a group submits."""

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


def test_what_a_member_submits_joins_its_group_unless_it_is_submitted_apart() -> None:
    context = context_in("parallel")
    context.submit("t.add", a=1)
    context.submit_detached("t.add", a=2)
    inside, apart = context.staged
    assert inside.options is not None
    assert (inside.options.group, inside.options.stage) == (GROUP, "child")
    assert apart.options is None


def test_what_a_step_of_a_saga_submits_may_say_how_it_is_undone() -> None:
    context = context_in("saga")
    undo = {"handler": "t.undo", "args": [{"$result": "self"}]}
    context.submit(RawRequest({"handler": "t.add", "args": {"a": 1}, "compensate": undo}))
    (task,) = context.staged
    assert task.options is not None
    assert task.options.compensate is not None
    assert task.options.compensate.needs == (task.id,)
    with pytest.raises(InvalidEffectError, match="compensate"):
        context_in("parallel").submit(RawRequest({"handler": "t.add", "compensate": undo}))


def test_a_child_process_cannot_stage_into_another_group() -> None:
    context = context_in("parallel")
    context.submit("t.add", a=1)
    other = msgspec.structs.replace(make_attempt("t.add"), group="")
    assert "group" in verify_child_effects(other, DEFAULT_STAGING, context.staged, ())
