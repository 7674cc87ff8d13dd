"""Tests of barrier arrivals that a handler defers until its result is committed."""

from typing import Any

import pytest

from quorate.context import InvalidEffectError
from quorate.scheduling.model.effects import StagedArrival
from tests.node.handlers.test_effects import context_with


def test_barrier_arrival_is_deferred_until_commit_and_does_not_block_handler() -> None:
    context, channel = context_with()
    context.arrive("step", 3, timeout=5)
    (barrier,) = context.effects
    assert barrier == StagedArrival("shop", "step", context.task, 3, 5_000, "break", "cyclic", 600_000)
    assert channel.requests == []


@pytest.mark.parametrize(
    ("arguments", "field"),
    [
        ({"name": "", "parties": 2}, "name"),
        ({"name": "step", "parties": 0}, "parties"),
        ({"name": "step", "parties": 2, "timeout": -1}, "timeout"),
        ({"name": "step", "parties": 2, "style": "thrice"}, "style"),
        ({"name": "step", "parties": 2, "style": "double"}, "style"),
        ({"name": "step", "parties": 2, "namespace": "a b"}, "namespace"),
    ],
)
def test_barrier_arrival_with_invalid_arguments_is_rejected(arguments: dict[str, Any], field: str) -> None:
    context, _ = context_with()
    with pytest.raises(InvalidEffectError) as raised:
        context.arrive(**arguments)
    assert raised.value.field == field
    assert context.effects == ()
