"""The journals of every release replay on this one, and an undeclared change of their format is detected."""

import dataclasses
import lzma
import re
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any, get_args

import pytest

from quorate.conversion import extensions, untyped
from quorate.node.handlers import builtin_workflows
from quorate.node.workflows import random_values
from quorate.scheduling.model.journal import Called, CallKind, JournalEvent, Observed, ObservedKind
from quorate.scheduling.workflows.arguments import CallArguments
from quorate.scheduling.workflows.rewind import SagaBlock
from quorate.selftest import digests
from tests.formats import journals

ARCHIVES = sorted(Path(__file__).with_name("golden").glob(f"*/{journals.NAME}"))
each_archive = pytest.mark.parametrize("path", ARCHIVES, ids=lambda path: path.parent.name)


@each_archive
def test_frozen_journals_replay(path: Path) -> None:
    assert journals.find_problems(journals.read(path)) == {}


def test_self_test_passes() -> None:
    for runtime, expected in digests.DIGESTS.items():
        assert digests.compute_digests(runtime) == expected


@each_archive
def test_released_digests_are_unchanged(path: Path) -> None:
    for runtime, released in journals.read(path).digests.items():
        assert released.items() <= digests.DIGESTS[runtime].items()


@each_archive
def test_frozen_journals_contain_no_paths(path: Path) -> None:
    assert not re.findall(rb"/\w+\.py", lzma.decompress(path.read_bytes()))


def test_frozen_journals_cover_every_entry_and_ready_made_workflow() -> None:
    frozen = [journal for path in ARCHIVES for journal in journals.read(path).journals]
    events = [entry.event for journal in frozen for entry in journal.read_entries()]
    assert set(map(type, events)) == set(get_args(JournalEvent))
    assert {event.kind for event in events if isinstance(event, Called)} == set(get_args(CallKind))
    assert {event.kind for event in events if isinstance(event, Observed)} == set(get_args(ObservedKind))
    saved = [journal.read_saved() for journal in frozen]
    ready_made = {handler.name for handler in builtin_workflows.ready_made_workflows()}
    assert {journal.workflow.handler for journal in saved} >= ready_made
    assert {journal.status for journal in saved} >= {"waiting", "succeeded", "failed", "cancelled"}
    assert any(journal.blobs for journal in saved)


@pytest.mark.slow
def test_new_recording_replays(tmp_path: Path) -> None:
    journals.write(tmp_path)
    assert journals.find_problems(journals.read(tmp_path / journals.NAME)) == {}


def reverse_compensations(block: SagaBlock, list_to_undo: Callable[..., Any] = SagaBlock.list_to_undo) -> Any:
    return list_to_undo(block)[::-1]


CHANGES = {
    "encoding of pydantic": (extensions, "_sort_sets", lambda _value, _data: None, "sample.pydantic"),
    "encoding of collections": (untyped, "sorted", lambda items, key: sorted(items, key=key)[::-1], "sample.calls"),
    "order of compensations": (SagaBlock, "list_to_undo", reverse_compensations, "sample.saga"),
    "random values": (random_values, "Random", lambda seed: Random(seed + b"/"), "sample.random"),
    "builtin.batch": (builtin_workflows, "BATCH_TASKS", 400, "builtin.worker_pool"),
    "builtin.worker_pool": (builtin_workflows, "POOL_WORKERS", 2, "builtin.worker_pool"),
}


@pytest.mark.slow
@pytest.mark.parametrize("sample", CHANGES)
def test_undeclared_change_fails_the_frozen_journals_and_the_self_test(
    sample: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    owner, name, replacement, handler = CHANGES[sample]
    monkeypatch.setattr(owner, name, replacement, raising=False)
    assert handler in journals.find_problems(journals.read(ARCHIVES[0]))
    assert sample in digests.find_changes()[0]


@pytest.mark.slow
def test_change_of_call_ids_fails_the_self_test(monkeypatch: pytest.MonkeyPatch) -> None:
    """Old journals would still replay, but an interrupted step would get another idempotency key."""
    monkeypatch.setattr(CallArguments, "identity", "")
    assert "order of calls" in digests.find_changes()[0]


@pytest.mark.slow
def test_new_internal_field_of_a_ready_made_workflow_is_compatible(monkeypatch: pytest.MonkeyPatch) -> None:
    for kind in (builtin_workflows.Job, builtin_workflows.Outcome):
        extended = dataclasses.make_dataclass(kind.__name__, [("weight", int, 1)], bases=(kind,))
        monkeypatch.setattr(builtin_workflows, kind.__name__, extended)
    assert journals.find_problems(journals.read(ARCHIVES[0])) == {}
    assert digests.find_changes() == []
