"""Who may say what becomes of a task where no majority is reached, and what follows from it."""

from typing import Any

import pytest

from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.islands import (
    EMPTY_ISLAND_RULE,
    InvalidIslandRuleError,
    IslandRule,
    check_queue_rule,
    resolve_island_options,
)
from quorate.scheduling.model.options import Compensation, IslandOptions

UNDO = Compensation("refund", b"{}")


def test_where_nobody_says_anything_a_task_stays_plain() -> None:
    assert resolve_island_options(EMPTY_ISLAND_RULE, (), None, idempotent=True) is None
    assert (
        resolve_island_options(IslandRule(on_partition="stop"), (IslandRule(island="wait"),), None, idempotent=False)
        is None
    )


def test_the_task_is_heard_before_its_handler_and_that_before_its_queue() -> None:
    own, handler = IslandRule(on_partition="finish"), IslandRule(on_partition="stop", on_conflict="ask")
    queue = IslandRule(on_partition="continue", on_conflict="keep_first", island="run")
    made = resolve_island_options(own, (handler, queue), None, idempotent=True)
    assert made == IslandOptions("finish", run=True, on_conflict="ask")


def test_what_may_run_twice_is_idempotent_or_can_be_undone() -> None:
    run = IslandRule(island="run")
    with pytest.raises(InvalidIslandRuleError, match="not declared idempotent") as refused:
        resolve_island_options(run, (), None, idempotent=False)
    assert refused.value.field == "island"
    assert resolve_island_options(run, (), None, idempotent=True) == IslandOptions(run=True)
    assert resolve_island_options(run, (), UNDO, idempotent=False) == IslandOptions(run=True, undo=UNDO)
    assert resolve_island_options(EMPTY_ISLAND_RULE, (run,), None, idempotent=False) is None, (
        "a queue's word holds for those that bear it"
    )


@pytest.mark.parametrize(
    ("rule", "field"),
    [
        ({"on_conflict": "merge"}, "merge"),
        ({"on_conflict": "compensate"}, "compensate"),
        ({"merge": "orders.merge"}, "merge"),
    ],
)
def test_half_of_a_rule_is_refused(rule: dict[str, Any], field: str) -> None:
    with pytest.raises(InvalidIslandRuleError) as refused:
        resolve_island_options(IslandRule(**rule), (), None, idempotent=True)
    assert refused.value.field == field
    with pytest.raises(InvalidIslandRuleError):
        check_queue_rule(IslandRule(**rule))
    with pytest.raises(ValueError, match="of handler"):
        Handler("orders.add", print, islands=IslandRule(**rule))


def test_a_handler_that_may_run_on_islands_is_declared_idempotent() -> None:
    with pytest.raises(ValueError, match="island of handler"):
        Handler("orders.add", print, islands=IslandRule(island="run"))
    Handler("orders.add", print, idempotent=True, islands=IslandRule(island="run"))
