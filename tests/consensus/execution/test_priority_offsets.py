"""Whose policy decides the head start of a task."""

from quorate.consensus.execution.plugins import PriorityOffsets
from quorate.consensus.protocol.commands import FinishRollout, SetRollout
from quorate.scheduling.policy.priority import PriorityInputs
from tests.consensus.fsm.harness import START_MS, LogHarness, new


class ConstantPolicy:
    def __init__(self, head_start_ms: int) -> None:
        self._head_start_ms = head_start_ms

    def head_start_ms(self, _facts: PriorityInputs) -> int:
        return self._head_start_ms


def offsets_of(log: LogHarness, starts: PriorityOffsets) -> list[int | None]:
    tasks = starts.annotate([new(number) for number in range(1, 101)], log.machine, START_MS)
    return [None if task.options is None else task.options.head_start_ms for task in tasks]


def test_a_policy_that_is_rolled_out_decides_for_its_share_until_it_is_taken_back() -> None:
    log, starts = LogHarness(), PriorityOffsets(ConstantPolicy(1_000), {"eager": ConstantPolicy(5_000)})
    assert offsets_of(log, starts) == [1_000] * 100
    log.done(SetRollout("trial", "policy", "", "eager", 3_000))
    assert 15 <= offsets_of(log, starts).count(5_000) <= 45
    log.done(FinishRollout("trial", "promoted"))
    assert offsets_of(log, starts) == [5_000] * 100
    assert offsets_of(log, PriorityOffsets(ConstantPolicy(1_000), {})) == [1_000] * 100, (
        "a peer without it goes by its own file"
    )
    log.done(FinishRollout("trial", "rolled_back"))
    assert offsets_of(log, starts) == [1_000] * 100
