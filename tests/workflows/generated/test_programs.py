"""Generated programs behave on a cluster as the oracle predicts, and the generator finds and shrinks planted bugs."""

import subprocess
import sys
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from quorate.node.handlers.context import Context
from quorate.node.workers.workflows.body import ChildHandle
from quorate.workflows import Saga
from tests.workflows.generated.campaign import check_seeds
from tests.workflows.generated.comparison import check, silenced
from tests.workflows.generated.generator import generate
from tests.workflows.generated.program import BadDeploy, Crash, Upgrade
from tests.workflows.generated.schemas import COMPATIBLE_CHANGES, INCOMPATIBLE_CHANGES
from tests.workflows.generated.shrinker import shrink
from tests.workflows.generated.statements import Statement, walk

BATCH = 5
FAST_SEEDS = 20
SLOW_SEEDS = 300


@pytest.mark.parametrize(
    "start",
    [
        *range(0, FAST_SEEDS, BATCH),
        *[pytest.param(start, marks=pytest.mark.slow) for start in range(FAST_SEEDS, SLOW_SEEDS, BATCH)],
    ],
)
def test_programs_match_the_oracle(start: int) -> None:
    reports = check_seeds(range(start, start + BATCH))
    if reports:
        pytest.fail("\n\n".join(reports), pytrace=False)


def test_oracle_allows_a_retry_to_repeat_an_error_that_no_call_has_followed() -> None:
    assert check_seeds(range(100348, 100349), shrinks=False) == []


def test_oracle_does_not_import_quorate() -> None:
    script = "import sys, tests.workflows.generated.generator as g; g.generate(0); sys.exit('quorate' in sys.modules)"
    subprocess.run([sys.executable, "-c", script], check=True, cwd=Path(__file__).parents[3])


@pytest.mark.slow
def test_seeds_of_the_slow_tier_cover_every_feature() -> None:
    features: set[object] = set()
    with silenced():
        for seed in range(SLOW_SEEDS):
            program, prediction = generate(seed)
            features.update(map(type, walk(program)))
            features.update(intervention.kind for intervention in prediction.interventions)
            features.add(prediction.observation.outcome[0])
            features.add(program.deploy and program.deploy.change.kind)
    expected = {*Statement.__subclasses__(), Crash, Upgrade, BadDeploy, *COMPATIBLE_CHANGES, *INCOMPATIBLE_CHANGES}
    expected |= {"repeat", "skip", "retry", "rejected retry", "succeeded", "failed", "cancelled", "waiting"}
    assert expected - features == set()


def compensate_in_order_of_registration(monkeypatch: pytest.MonkeyPatch) -> None:
    register = Saga.__call__

    def register_first(saga: Saga, /, *args: Any, **kwargs: Any) -> None:
        register(saga, *args, **kwargs)
        saga._starts.insert(0, saga._starts.pop())

    monkeypatch.setattr(Saga, "__call__", register_first)


def draw_another_uuid_in_each_replay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Context, "uuid", lambda context: uuid.UUID(int=context.fence))


def leave_cancelled_children_running(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ChildHandle, "cancel", lambda *_: True)


@pytest.mark.slow
@pytest.mark.parametrize(
    "plant", [compensate_in_order_of_registration, draw_another_uuid_in_each_replay, leave_cancelled_children_running]
)
def test_planted_bug_is_found_and_shrunk(plant: Callable[[pytest.MonkeyPatch], None]) -> None:
    with silenced():
        with pytest.MonkeyPatch.context() as monkeypatch:
            plant(monkeypatch)
            results = (
                (program, check(program, prediction)) for program, prediction in map(generate, range(SLOW_SEEDS))
            )
            failure = next((result for result in results if result[1]), None)
            assert failure is not None
            program, _ = shrink(*failure)
        assert check(program) == []
    assert sum(isinstance(node, Statement) for node in walk(program)) <= 6, program.describe()
