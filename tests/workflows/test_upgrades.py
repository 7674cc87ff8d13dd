"""A release that cannot continue a journal holds the workflow, which finishes after a rollback."""

from typing import Any

import msgspec
import pytest

import quorate
from quorate import patterns
from quorate.consensus.fsm.records import workflows
from quorate.consensus.protocol import levels
from quorate.node.handlers import builtin_workflows
from quorate.node.workflows import run
from quorate.node.workflows.values import RecordedValues
from quorate.scheduling.workflows import arguments
from quorate.scheduling.workflows.replay import Replay
from quorate.testing import Cluster

pytestmark = pytest.mark.exhaustive


@quorate.task("upgrades.charge")
def charge(cents: int) -> int:
    quorate.current().sleep(10)
    return cents


charge.compensation(charge)


@quorate.workflow("upgrades.sale")
def sale() -> int:
    with quorate.saga():
        cents = charge(5)
        quorate.sleep(60)
    return cents


class OlderLevels:
    NEWEST = levels.NEWEST - 1


def raise_error(*_args: Any, **_kwargs: Any) -> None:
    raise KeyError("planted")


DECODE_NUMBER = msgspec.json.Decoder(int).decode
RELEASES: dict[str, list[tuple[object, str, object]]] = {
    "has the runtime version": [(run, "levels", OlderLevels)],
    "cannot decode the journal": [(workflows, "_decode_entries", msgspec.msgpack.Decoder(list[int]).decode)],
    "ValidationError": [(arguments, "_decode_fingerprint", DECODE_NUMBER), (arguments, "DIGEST_BYTES", 7)],
    "KeyError": [(RecordedValues, "read_result", raise_error)],
    "planted": [(Replay, "load", raise_error)],
}


@pytest.mark.parametrize("reason", RELEASES)
def test_workflow_is_held_by_a_release_that_cannot_read_its_journal(cluster: Cluster, reason: str) -> None:
    cluster.register(sale, charge)
    handle = sale.submit()
    cluster.run(30)
    with pytest.MonkeyPatch.context() as release:
        for owner, name, replacement in RELEASES[reason]:
            release.setattr(owner, name, replacement)
        cluster.deploy(sale)
        cluster.run(45)
        info = handle.info()
        assert info.workflow is not None
        assert info.reason == "diverged"
        assert reason in str(info.workflow.waiting_for)
    assert handle.result() == 5
    assert len(list(cluster.tasks(handler="upgrades.charge"))) == 1


def test_batches_with_another_internal_argument_survive_an_upgrade_and_a_rollback(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(builtin_workflows, "BATCH_TASKS", 2)
    cluster.register(charge)
    handle = patterns.worker_pool(range(8), charge).submit()
    cluster.run(5)
    to_fields = builtin_workflows._to_fields
    with pytest.MonkeyPatch.context() as release:
        release.setattr(builtin_workflows, "_to_fields", lambda *records: to_fields(*records) | {"weight": 2})
        cluster.evict_workflows()
        cluster.run(20)
    cluster.evict_workflows()
    assert handle.result() == list(range(8))
    assert len(list(cluster.tasks(handler="upgrades.charge"))) == 8
