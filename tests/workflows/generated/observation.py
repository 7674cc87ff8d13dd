"""What can be seen of a run from outside, and what the oracle predicts about it."""

from collections import Counter
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple, Self

from tests.workflows.generated.outside import Key, Outside
from tests.workflows.generated.program import Request

Effect = tuple[str, int]
"""The label of a call, and the number of earlier calls with that label."""


class Intervention(NamedTuple):
    """What the operator does about the failed call `label` of a workflow."""

    hour: int
    kind: Literal["repeat", "skip", "retry", "rejected retry"]
    workflow: str
    label: str


@dataclass
class Observation:
    """What can be seen of a run from outside.

    Attributes:
        outcome: The state of the root workflow, and its result or error.
        seen: See `Outside.seen`.
        effects: The distinct arguments of each call, in the order of the first executions.
        executions: How often each call ran.
        rejected: The signals that were sent after the workflow had ended.
        published: The values of the root workflow after each hour in which it has set one, and at the end (None).
    """

    outcome: tuple[str, Any]
    seen: dict[Key, list[Any]]
    effects: dict[Effect, list[Any]]
    executions: Counter[Effect]
    rejected: list[Request]
    published: dict[int | None, dict[str, Any]] = field(default_factory=dict)

    @classmethod
    def collect(cls, outcome: tuple[str, Any], outside: Outside, rejected: list[Request]) -> Self:
        observation = cls(outcome, dict(outside.seen), {}, Counter(), rejected)
        names: dict[str, Effect] = {}
        for call_id, label, argument in outside.executions:
            effect = names.setdefault(call_id, (label, sum(name == label for name, _ in names.values())))
            observation.executions[effect] += 1
            arguments = observation.effects.setdefault(effect, [])
            if argument not in arguments:
                arguments.append(argument)
        return observation


@dataclass
class Prediction:
    """The right outcome of a program.

    Attributes:
        order: The pairs of effects that have the same order in every run.
        interventions: What the operator has to do.
        hours: The hours in which anything happens.
        fragile_hours: The hours in which a body produces an `Order`, first reads one from a signal, or needs the
            operator. Incompatible code has no defined outcome in them.
        progress: The final `Outside.progress`.
        unread: The values of the signal `number` that the root workflow has received and not read.
    """

    observation: Observation
    interventions: list[Intervention]
    order: set[tuple[Effect, Effect]] = field(compare=False)
    hours: set[int] = field(compare=False)
    fragile_hours: set[int] = field(compare=False)
    progress: int = field(compare=False)
    unread: list[int] = field(default_factory=list)
