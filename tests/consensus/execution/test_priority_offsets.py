"""Tests for selecting the priority policy of a task."""

from quorate.consensus.execution.plugins import PriorityOffsets
from quorate.consensus.protocol.commands import FinishRollout, SetRollout
from quorate.scheduling.policy.priority import PriorityInputs
from tests.consensus.fsm.harness import START_MS, LogHarness, new


class ConstantPolicy:
    def __init__(self, priority_offset_ms: int) -> None:
        self._priority_offset_ms = priority_offset_ms

    def priority_offset_ms(self, _inputs: PriorityInputs) -> int:
        return self._priority_offset_ms


def offsets_of(log: LogHarness, offsets: PriorityOffsets) -> list[int | None]:
    tasks = offsets.annotate([new(number) for number in range(1, 101)], log.machine, START_MS)
    return [None if task.options is None else task.options.priority_offset_ms for task in tasks]


def test_new_priority_policy_applies_to_rollout_percentage_of_tasks_until_rollback() -> None:
    log, offsets = LogHarness(), PriorityOffsets(ConstantPolicy(1_000), {"eager": ConstantPolicy(5_000)})
    assert offsets_of(log, offsets) == [1_000] * 100
    log.done(SetRollout("trial", "policy", "", "eager", 3_000))
    assert 15 <= offsets_of(log, offsets).count(5_000) <= 45
    log.done(FinishRollout("trial", "promoted"))
    assert offsets_of(log, offsets) == [5_000] * 100
    assert offsets_of(log, PriorityOffsets(ConstantPolicy(1_000), {})) == [1_000] * 100, (
        "a peer without the plugin uses its default policy"
    )
    log.done(FinishRollout("trial", "rolled_back"))
    assert offsets_of(log, offsets) == [1_000] * 100
