"""Arrivals that a handler stages."""

from typing import Any

import pytest

from quorate.context import InvalidEffectError
from quorate.scheduling.model.effects import StagedArrival
from tests.node.handlers.test_effects import context_with


def test_an_arrival_comes_with_the_result_and_waits_for_nobody() -> None:
    context, line = context_with()
    context.arrive("step", 3, timeout=5)
    context.count_down("ready", 2, party="db")
    barrier, latch = context.effects
    assert barrier == StagedArrival("barrier", "shop", "step", context.task, 3, 5_000, "break", "again", 600_000)
    assert isinstance(latch, StagedArrival)
    assert (latch.kind, latch.party, latch.parties, latch.style) == ("latch", "db", 2, "once")
    assert line.requests == []


@pytest.mark.parametrize(
    ("said", "field"),
    [
        ({"name": "", "parties": 2}, "name"),
        ({"name": "step", "parties": 0}, "parties"),
        ({"name": "step", "parties": 2, "timeout": -1}, "timeout"),
        ({"name": "step", "parties": 2, "style": "thrice"}, "style"),
        ({"name": "step", "parties": 2, "style": "double"}, "style"),
        ({"name": "step", "parties": 2, "namespace": "a b"}, "namespace"),
    ],
)
def test_what_cannot_be_is_refused_when_it_is_staged(said: dict[str, Any], field: str) -> None:
    context, _ = context_with()
    with pytest.raises(InvalidEffectError) as refused:
        context.arrive(**said)
    assert refused.value.field == field
    assert context.effects == ()
