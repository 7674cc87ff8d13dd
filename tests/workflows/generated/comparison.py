"""Run a program on the oracle and on a cluster, and list the differences."""

import contextlib
import gc
import logging
import warnings
from collections.abc import Iterator, Mapping
from typing import Any

from tests.workflows.generated.application import Application
from tests.workflows.generated.features import Feature
from tests.workflows.generated.observation import Difference, Observation, Prediction
from tests.workflows.generated.oracle import predict
from tests.workflows.generated.outside import Outside
from tests.workflows.generated.program import BadDeploy, Program
from tests.workflows.generated.retries import check_retries
from tests.workflows.generated.system import System


@contextlib.contextmanager
def silenced() -> Iterator[None]:
    """Hide the failures that programs log, and asyncio's warning about a branch that is cancelled before it starts."""
    logging.disable(logging.CRITICAL)
    try:
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "coroutine .* was never awaited")
            warnings.filterwarnings("ignore", "step .* changed its argument")
            warnings.filterwarnings("ignore", "no call in the saga")
            yield
            gc.collect()
    finally:
        logging.disable(logging.NOTSET)


def find_failure(program: Program, prediction: Prediction) -> tuple[Program, list[Difference]] | None:
    """Check a program in each mode of the cache. Return the first variant that fails, and its differences."""
    for variant in program.list_cache_modes():
        if differences := check(variant, prediction):
            return variant, differences
    return None


def check(program: Program, prediction: Prediction | None = None) -> list[Difference]:
    """Return how the cluster departs from the oracle. Raise `UndefinedError` if the program has no right outcome."""
    return run(program, prediction or predict(program))[0]


def run(program: Program, prediction: Prediction) -> tuple[list[Difference], list[set[Feature]]]:
    """Return the differences, and the features that took effect in the program and in each neighbour.

    The oracle runs each neighbour alone, so any influence of one program on another is a difference.
    """
    if program.retries:
        return check_retries(program, prediction), []
    system = System(program, [prediction, *map(predict, program.neighbours)])
    try:
        system.run()
    except Exception as error:  # noqa: BLE001 - the shrinker reduces these failures too
        return [Difference(type(error).__name__, str(error))], []
    differences = list(system.hostile.differences)
    for each in system.applications:
        prefix = f"{each.name}: " if program.neighbours else ""
        differences += [Difference(kind, prefix + detail) for kind, detail in _list_differences(each, program)]
    return differences, [each.features | each.prediction.features for each in system.applications]


def _list_differences(application: Application, host: Program) -> Iterator[Difference]:
    yield from _compare(application.prediction, application.observation, has_crashes=host.has_crashes)
    yield from application.differences
    yield from _check_replays(application.outside)
    yield from _check_cache(host, application.prediction, application.outside)


def _compare(prediction: Prediction, actual: Observation, *, has_crashes: bool) -> Iterator[Difference]:
    expected = prediction.observation
    if actual.outcome != expected.outcome:
        yield Difference("outcome", f"got {actual.outcome}, expected {expected.outcome}")
    if actual.rejected != expected.rejected:
        yield Difference("rejected messages", f"got {actual.rejected}, expected {expected.rejected}")
    yield from _compare_items("value", actual.seen, expected.seen)
    yield from _compare_items("published", actual.published, expected.published)
    yield from _compare_items("effect", actual.effects, expected.effects)
    if actual.effects != expected.effects:
        return
    if not has_crashes:  # A crash may repeat a call that was running.
        yield from _compare_items("executions", actual.executions, expected.executions)
    positions = {effect: position for position, effect in enumerate(actual.effects)}
    for first, second in sorted(prediction.order):
        if positions[first] > positions[second]:
            yield Difference("order", f"{second} took effect before {first}")


def _compare_items(kind: str, actual: Mapping[Any, Any], expected: Mapping[Any, Any]) -> Iterator[Difference]:
    for key in {**expected, **actual}:
        got, wanted = actual.get(key, "nothing"), expected.get(key, "nothing")
        if got != wanted:
            yield Difference(kind, f"{key}: got {got}, expected {wanted}")


def _check_replays(outside: Outside) -> Iterator[Difference]:
    for label in outside.repeated:
        yield Difference("repeated call", f"{label} ran again after the body had seen its outcome")
    for label in outside.intrusions:
        yield Difference("context", f"{label} saw a context that other code had changed")
    for key, values in outside.drawn.items():
        if len(values) > 1:
            yield Difference("generated value", f"{key} had {len(values)} different values")


def _check_cache(program: Program, prediction: Prediction, outside: Outside) -> Iterator[Difference]:
    for label in outside.outdated:
        yield Difference("outdated code", f"{label} was reached by a function that was continued after a deploy")
    is_disturbed = program.has_crashes or isinstance(program.deploy, BadDeploy) or prediction.interventions
    if is_disturbed or program.forces_replays or program.eviction_probability:
        return
    for (workflow, lap, _task), count in outside.starts.items():
        if count > (1 if program.deploy is None else 2):
            yield Difference("needless replay", f"{workflow} started {count} times in lap {lap}")
