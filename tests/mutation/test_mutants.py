"""The simulator catches every mutant, and unmodified code passes the same scripted scenarios.

`tests/netsim/runner/test_seeds.py` checks that unmodified code passes the seeds that detect mutants.
"""

import pytest

from quorate.netsim.runner.profiles import PROFILES
from quorate.netsim.scenario.scenario import Scenario
from tests.mutation.mutants import MUTANTS, Mutant, MutantResult, catch, search_all
from tests.mutation.mutants.runner import MUTANT_SETTLE_S
from tests.mutation.patch import Patch, Patcher, override_instance_attribute
from tests.mutation.scenarios import SCENARIOS
from tests.mutation.scenarios.harness import SETUP, require

SAFETY_DEFECTS = {f"S{number}" for number in range(1, 16)}
MUTANTS_TO_CATCH = [name for name, mutant in MUTANTS.items() if mutant.scenarios or mutant.seeds]
"""The other mutants have only the runs of their checkers, which `test_injected_bugs.py` plays."""


@pytest.fixture(autouse=True)
def short_convergence_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the timeout for replicas to converge, so that mutants that prevent convergence fail quickly."""
    for module in ("quorate.netsim.runner.play", "tests.mutation.scenarios.harness"):
        monkeypatch.setattr(f"{module}.SETTLE_WITHIN_S", MUTANT_SETTLE_S)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("name", MUTANTS_TO_CATCH)
def test_each_mutant_is_caught(name: str) -> None:
    result = catch(name)
    assert not result.survived, f"{name} ({result.description}) survived {result.runs} runs"
    assert result.check
    assert result.text
    assert not result.is_stale, f"{name} no longer fits the code that it patches: {result.text}"


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_unmodified_code_passes_each_scripted_scenario(scenario: str) -> None:
    SCENARIOS[scenario]()


def test_every_pysyncobj_safety_defect_has_a_mutant() -> None:
    covered = {defect for mutant in MUTANTS.values() for defect in mutant.defect.split(", ")}
    assert covered >= SAFETY_DEFECTS


def test_registry_entries_are_valid_and_documented() -> None:
    for mutant in MUTANTS.values():
        assert mutant.description, mutant.name
        assert set(mutant.scenarios) <= set(SCENARIOS), mutant.name
        assert {profile for profile, _ in mutant.seeds} <= set(PROFILES), mutant.name
        has_run = any(isinstance(run, Scenario) for _, run in mutant.checkers)
        assert mutant.scenarios or mutant.seeds or has_run, f"`make mutants` has nothing to run for {mutant.name}"
    assert all(scenario.__doc__ for scenario in SCENARIOS.values())


def test_undetected_mutant_is_reported_as_survivor(monkeypatch: pytest.MonkeyPatch) -> None:

    def harmless(_patch: Patcher) -> None:
        """Change nothing, so that no check can detect this mutant."""

    monkeypatch.setitem(MUTANTS, "harmless", Mutant(harmless, "", ("restart_from_snapshot_and_log",), (("single", 0),)))
    seen: list[MutantResult] = []
    (result,) = search_all(["harmless"], seeds=1, progress=seen.append)
    assert seen == [result]
    assert result.survived
    assert (result.mutant, result.description, result.runs) == ("harmless", harmless.__doc__, 2)


def test_scenario_setup_failure_does_not_count_as_detecting_the_mutant(monkeypatch: pytest.MonkeyPatch) -> None:

    def harmless(_patch: Patcher) -> None:
        """Change nothing, so that no check can detect this mutant."""

    monkeypatch.setitem(SCENARIOS, "not_set_up", lambda: require(False, SETUP, "there is no leader"))
    monkeypatch.setitem(MUTANTS, "harmless", Mutant(harmless, "", ("not_set_up",)))
    assert catch("harmless").survived


def test_patch_is_reverted_after_exception() -> None:

    class Base:
        inherited = 1

    class Derived(Base):
        own = 2

    table = {"there": 1}

    def broken_run() -> None:
        with Patch() as patch:
            patch.setattr(Derived, "own", 3)
            patch.setattr(Derived, "own", 4)
            patch.setattr(Derived, "inherited", 5)
            patch.setitem(table, "there", 6)
            patch.setitem(table, "new", 7)
            patch.setattr(Derived, "unheard", 8)

    with pytest.raises(AttributeError, match="unheard"):
        broken_run()
    assert (Derived.own, Derived.inherited, Base.inherited) == (2, 1, 1)
    assert "inherited" not in vars(Derived)
    assert table == {"there": 1}


def test_instance_attribute_override_rejects_unknown_name() -> None:
    class Counter:
        def __init__(self) -> None:
            self.count = 1

    constant = property(lambda _self: 7, lambda _self, _value: None)
    with Patch() as patch:
        override_instance_attribute(patch, Counter, "count", constant)
        assert Counter().count == 7
        with pytest.raises(AttributeError, match="renamed"):
            override_instance_attribute(patch, Counter, "renamed", constant)
    assert Counter().count == 1
