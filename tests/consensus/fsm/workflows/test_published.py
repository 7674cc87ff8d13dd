"""The values and the progress that a workflow publishes."""

from msgspec.structs import replace

from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.scheduling.model.journal import Restart
from quorate.scheduling.model.published import Publication
from tests.consensus.fsm.workflows.workflow_harness import WorkflowHarness

PROGRESS = 1.0, 2.0, "half"


def publish(log: WorkflowHarness, name: str, value: bytes) -> int:
    status = replace(log.status(), published={name: Publication(value, (log.machine.index, 0, 1, 0))})
    log.done(replace(log.writing(1), status=status))
    return (runtime_of(log.task(1)).published or {})[name].version


def test_changed_values_share_one_sequence_of_versions_that_jumps_in_a_recovery() -> None:
    log = WorkflowHarness()
    log.start()
    writes = ("a", b"1"), ("b", b"1"), ("a", b"1"), ("a", b"2")
    assert [publish(log, name, value) for name, value in writes] == [1, 2, 1, 3]
    log.recover()
    assert publish(log, "a", b"3") > 2**32


def test_restart_keeps_the_progress_and_resets_the_moments_of_published_values() -> None:
    log = WorkflowHarness()
    log.start()
    publish(log, "a", b"1")
    log.end(1, Restart(replace(log.status(), progress=PROGRESS), b"{}"))
    record = log.machine.workflows.get(log.task(1).id)
    assert record is not None
    assert (record.progress, record.published_moments) == (PROGRESS, {"a": (0, 0, 0, 0)})
