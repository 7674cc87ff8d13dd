"""The side effects that a handler or a step commits, other than tasks."""

from quorate.scheduling.model.effects import Checkpoint, CustomEvent, Effect, checksum_of
from quorate.scheduling.model.types import TaskId
from tests.consensus.fsm.fuzzer import coordination
from tests.consensus.fsm.fuzzer.fuzzer import Fuzzer


def new_checkpoint(fuzzer: Fuzzer) -> Checkpoint:
    state = b"[%d]" % fuzzer.number() * fuzzer.rng.choice((1, 1, 9))
    return Checkpoint(state, checksum_of(state if fuzzer.rng.random() < 0.9 else b""))


def new_effects(fuzzer: Fuzzer, task: TaskId) -> tuple[Effect, ...]:
    effects: list[Effect] = [CustomEvent("paid", "1")] * fuzzer.maybe("events", 0.4, 0.4)
    if fuzzer.maybe("checkpoints", 0.5, 0.5) and fuzzer.machine.workflows.get(task) is None:
        effects.append(new_checkpoint(fuzzer))
    return (*effects, *coordination.stage(fuzzer, task))
