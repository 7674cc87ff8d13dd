"""What can be seen of a run from outside, and what the oracle predicts about it."""

from collections import Counter
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple, Self

from tests.workflows.generated.features import Feature
from tests.workflows.generated.outside import Key, Outside

Effect = tuple[str, int]
"""The label of a call, and the number of earlier calls with that label."""


class Difference(NamedTuple):
    kind: str
    detail: str


class Intervention(NamedTuple):
    """What the operator does about the failed call `label` of a workflow."""

    hour: int
    kind: Literal["repeat", "skip", "retry"]
    workflow: str
    label: str


class Outcome(NamedTuple):
    """The state of an update, its reply or the message of its rejection, and the hour in which that was decided."""

    state: str
    reply: Any = None
    hour: int | None = None


@dataclass
class Observation:
    """What can be seen of a run from outside.

    Attributes:
        outcome: The state of the root workflow, and its result or error.
        seen: See `Outside.seen`.
        effects: The distinct arguments of each call, in the order of the first executions.
        executions: How often each call ran.
        rejected: The values of the messages that were sent after the workflow had ended.
        published: The values of the root workflow after each hour in which it has set one, and at the end (None).
    """

    outcome: tuple[str, Any]
    seen: dict[Key, list[Any]]
    effects: dict[Effect, list[Any]]
    executions: Counter[Effect]
    rejected: list[int]
    published: dict[int | None, dict[str, Any]] = field(default_factory=dict)

    @classmethod
    def collect(cls, outcome: tuple[str, Any], outside: Outside, rejected: list[int]) -> Self:
        observation = cls(outcome, {key: list(values) for key, values in outside.seen.items()}, {}, Counter(), rejected)
        names: dict[str, Effect] = {}
        calls: Counter[str] = Counter()
        for call_id, label, argument in outside.executions:
            if call_id not in names:
                names[call_id] = label, calls[label]
                calls[label] += 1
            effect = names[call_id]
            observation.executions[effect] += 1
            arguments = observation.effects.setdefault(effect, [])
            if argument not in arguments:
                arguments.append(argument)
        return observation


@dataclass
class Prediction:
    """The right outcome of a program.

    Attributes:
        updates: The outcome of each update, by its value.
        passed_on: The values of the messages that the next run receives.
        order: The pairs of effects that have the same order in every run.
        interventions: What the operator has to do.
        hours: The hours in which anything happens.
        fragile_hours: The hours in which a body produces an `Order`, first reads one from a signal, starts a long
            step, or needs the operator. Incompatible code has no defined outcome in them.
        busy_hours: The hours in which a long step is running, and neither starts nor ends.
        progress: The final `Outside.progress`.
        crashable_progress: The progress up to which a crash would not repeat a step that has run for hours.
        replaced: For the first update of each burst, if it is answered at once, the values of each published name that
            a caller must not read after that answer.
        end_hour: The hour in which the root workflow ends, if it does.
        features: The features that take effect in every run.
    """

    observation: Observation
    interventions: list[Intervention]
    updates: dict[int, Outcome]
    passed_on: list[int]
    order: set[tuple[Effect, Effect]] = field(compare=False)
    hours: set[int] = field(compare=False)
    fragile_hours: set[int] = field(compare=False)
    busy_hours: set[int] = field(compare=False)
    progress: int = field(compare=False)
    crashable_progress: int = field(compare=False)
    replaced: dict[int, set[tuple[str, str]]] = field(compare=False)
    end_hour: int | None
    features: set[Feature] = field(compare=False)

    def merge(self, other: Self) -> None:
        """Keep only what also holds for another order of simultaneous events."""
        self.order &= other.order
        self.hours |= other.hours
        self.fragile_hours |= other.fragile_hours
        self.replaced = {update: values & other.replaced[update] for update, values in self.replaced.items()}
        self.features &= other.features
