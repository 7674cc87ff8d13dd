"""Tests for resolving how a task behaves in a minority partition."""

from typing import Any

import pytest

from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.islands import (
    EMPTY_PARTITION_RULE,
    PartitionRule,
    check_partition_rule,
    resolve_partition_options,
)
from quorate.scheduling.model.options import Compensation, InvalidOptionError, PartitionOptions

UNDO = Compensation("refund", b"{}")


def test_default_network_partition_options_are_not_stored_on_task() -> None:
    assert resolve_partition_options(EMPTY_PARTITION_RULE, (), None, idempotent=True) is None
    assert (
        resolve_partition_options(
            PartitionRule(on_partition="stop"), (PartitionRule(island="wait"),), None, idempotent=False
        )
        is None
    )


def test_task_options_override_handler_options_which_override_queue_options() -> None:
    task, handler = PartitionRule(on_partition="finish"), PartitionRule(on_partition="stop", on_conflict="ask")
    queue = PartitionRule(on_partition="continue", on_conflict="keep_first", island="run")
    options = resolve_partition_options(task, (handler, queue), None, idempotent=True)
    assert options == PartitionOptions("finish", run=True, on_conflict="ask")


def test_running_in_minority_partition_requires_idempotency_or_compensation() -> None:
    run = PartitionRule(island="run")
    with pytest.raises(InvalidOptionError, match="not declared idempotent") as raised:
        resolve_partition_options(run, (), None, idempotent=False)
    assert raised.value.field == "island"
    assert resolve_partition_options(run, (), None, idempotent=True) == PartitionOptions(run=True)
    assert resolve_partition_options(run, (), UNDO, idempotent=False) == PartitionOptions(run=True, compensation=UNDO)
    assert resolve_partition_options(EMPTY_PARTITION_RULE, (run,), None, idempotent=False) is None, (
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
    with pytest.raises(InvalidOptionError) as raised:
        resolve_partition_options(PartitionRule(**rule), (), None, idempotent=True)
    assert raised.value.field == field
    with pytest.raises(InvalidOptionError):
        check_partition_rule(PartitionRule(**rule))
    with pytest.raises(ValueError, match="of handler"):
        Handler("orders.add", print, partition=PartitionRule(**rule))


def test_handler_must_be_idempotent_to_run_in_minority_partition() -> None:
    with pytest.raises(ValueError, match="island of handler"):
        Handler("orders.add", print, partition=PartitionRule(island="run"))
    Handler("orders.add", print, idempotent=True, partition=PartitionRule(island="run"))
