"""Tests for resolving how a task behaves in a minority partition."""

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


def test_default_network_partition_options_are_not_stored_on_task() -> None:
    assert resolve_island_options(EMPTY_ISLAND_RULE, (), None, idempotent=True) is None
    assert (
        resolve_island_options(IslandRule(on_partition="stop"), (IslandRule(island="wait"),), None, idempotent=False)
        is None
    )


def test_task_options_override_handler_options_which_override_queue_options() -> None:
    task, handler = IslandRule(on_partition="finish"), IslandRule(on_partition="stop", on_conflict="ask")
    queue = IslandRule(on_partition="continue", on_conflict="keep_first", island="run")
    options = resolve_island_options(task, (handler, queue), None, idempotent=True)
    assert options == IslandOptions("finish", run=True, on_conflict="ask")


def test_running_in_minority_partition_requires_idempotency_or_compensation() -> None:
    run = IslandRule(island="run")
    with pytest.raises(InvalidIslandRuleError, match="not declared idempotent") as raised:
        resolve_island_options(run, (), None, idempotent=False)
    assert raised.value.field == "island"
    assert resolve_island_options(run, (), None, idempotent=True) == IslandOptions(run=True)
    assert resolve_island_options(run, (), UNDO, idempotent=False) == IslandOptions(run=True, compensation=UNDO)
    assert resolve_island_options(EMPTY_ISLAND_RULE, (run,), None, idempotent=False) is None, (
        "the queue's default must be ignored"
    )


@pytest.mark.parametrize(
    ("rule", "field"),
    [
        ({"on_conflict": "merge"}, "merge"),
        ({"on_conflict": "compensate"}, "compensate"),
        ({"merge": "orders.merge"}, "merge"),
    ],
)
def test_incomplete_conflict_options_are_rejected(rule: dict[str, Any], field: str) -> None:
    with pytest.raises(InvalidIslandRuleError) as raised:
        resolve_island_options(IslandRule(**rule), (), None, idempotent=True)
    assert raised.value.field == field
    with pytest.raises(InvalidIslandRuleError):
        check_queue_rule(IslandRule(**rule))
    with pytest.raises(ValueError, match="of handler"):
        Handler("orders.add", print, islands=IslandRule(**rule))


def test_handler_must_be_idempotent_to_run_in_minority_partition() -> None:
    with pytest.raises(ValueError, match="island of handler"):
        Handler("orders.add", print, islands=IslandRule(island="run"))
    Handler("orders.add", print, idempotent=True, islands=IslandRule(island="run"))
