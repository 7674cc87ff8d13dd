"""Tests for selecting the priority policy of a task."""

from types import SimpleNamespace
from typing import Any

from quorate.consensus.execution.plugins import TaskAnnotator
from quorate.consensus.protocol.commands import FinishRollout, SetRollout
from quorate.consensus.replica.settings import PeerSettings
from quorate.scheduling.policy.priority import PriorityInputs
from tests.consensus.fsm.harness import START_MS, LogHarness, new


class ConstantPolicy:
    def __init__(self, priority_offset_ms: int) -> None:
        self._priority_offset_ms = priority_offset_ms

    def priority_offset_ms(self, _inputs: PriorityInputs) -> int:
        return self._priority_offset_ms


def offsets_of(log: LogHarness, policies: dict[str, ConstantPolicy]) -> list[int | None]:
    settings = PeerSettings(me="a", voters=("a",), cluster="shop", policy=ConstantPolicy(1_000), policies=policies)
    replica: Any = SimpleNamespace(settings=settings, machine=log.machine, scheduling_ms=lambda: START_MS)
    tasks = TaskAnnotator(replica).annotate([new(number) for number in range(1, 101)])
    return [None if task.options is None else task.options.priority_offset_ms for task in tasks]


def test_new_priority_policy_applies_to_rollout_percentage_of_tasks_until_rollback() -> None:
    log, policies = LogHarness(), {"eager": ConstantPolicy(5_000)}
    assert offsets_of(log, policies) == [1_000] * 100
    log.done(SetRollout("trial", "policy", "", "eager", 3_000))
    assert 15 <= offsets_of(log, policies).count(5_000) <= 45
    log.done(FinishRollout("trial", "promoted"))
    assert offsets_of(log, policies) == [5_000] * 100
    assert offsets_of(log, {}) == [1_000] * 100, "a peer without the plugin uses its default policy"
    log.done(FinishRollout("trial", "rolled_back"))
    assert offsets_of(log, policies) == [1_000] * 100
