"""Tests for the declarations that are in effect while releases of workers overlap, roll back and scale to zero."""

import pytest

from quorate.consensus.fsm.tasks import releases
from quorate.consensus.protocol.commands import PauseSchedule, UpdateSession
from quorate.scheduling.cron.schedule import DeclaredSchedule
from quorate.scheduling.model.declaration import Declaration
from tests.consensus.fsm.tasks.test_declared_schedules import Deploys, definition

OLD = (1, {"changed": 1, "only-1": 1})
NEW = (2, {"changed": 2, "only-2": 2})


class Workers(Deploys):
    """Each release changes a handler and a schedule, and has one schedule that the others lack."""

    def deploy(self, workers: str, release: int) -> None:
        spec = definition(release).spec
        schedules = [DeclaredSchedule("default", name, spec) for name in ("changed", f"only-{release}")]
        handler = Declaration("h", timeout_ms=release, types_digest=b"%d" % release)
        self.start(workers, *schedules, declared=(handler,), application="shop")

    @property
    def in_effect(self) -> tuple[int | None, dict[str, int]]:
        declared = self.machine.handlers["h"].declared
        assert declared is not None
        schedules = self.machine.schedules.records.values()
        return declared.timeout_ms, {each.name: int(each.spec.task.args[1:-1]) for each in schedules}


@pytest.fixture
def log() -> Workers:
    workers = Workers()
    workers.start("v", handlers=(), has_application=False)
    workers.deploy("ab", 1)
    assert workers.in_effect == OLD
    workers.deploy("xy", 2)
    assert workers.in_effect == NEW
    return workers


@pytest.mark.parametrize("gone", ["", "a", "ab"])
def test_old_worker_that_starts_during_a_rollout_changes_nothing(log: Workers, gone: str) -> None:
    generation = log.machine.schedules.records["default", "changed"].generation
    log.stop(gone)
    log.deploy("c", 1)
    assert log.in_effect == NEW
    assert log.machine.schedules.records["default", "changed"].generation == generation
    handler = log.machine.handlers["h"]
    assert (len(handler.replaced_types), handler.differing["c"].timeout_ms) == (1, 1)


def test_rollback_in_the_middle_of_a_rollout_restores_the_old_release(log: Workers) -> None:
    log.stop("x")
    assert log.in_effect == NEW
    log.stop("y")
    assert log.in_effect == OLD
    assert not log.machine.handlers["h"].differing
    log.deploy("z", 2)
    assert log.in_effect == NEW


def test_rollback_after_a_rollout_survives_scaling_to_zero(log: Workers) -> None:
    log.stop("ab")
    log.deploy("c", 1)
    log.stop("xy")
    assert log.in_effect == OLD
    log.stop("c")
    assert log.in_effect == OLD


def test_scaling_to_zero_keeps_the_latest_release_and_no_worker_id(log: Workers) -> None:
    log.stop("xyab")
    log.start("v", handlers=(), has_application=False)
    assert log.in_effect == NEW
    assert not log.machine.handlers["h"].differing
    assert [each.declared_by for each in log.machine.schedules.records.values()] == [["shop"], ["shop"]]


def test_old_release_that_starts_alone_is_a_rollback(log: Workers) -> None:
    log.stop("xyab")
    log.deploy("c", 1)
    assert log.in_effect == OLD


def test_release_that_deletes_a_handler_withdraws_its_schedules(log: Workers) -> None:
    log.start("z", handlers=("other",), application="shop")
    log.deploy("c", 2)
    assert log.in_effect == (2, {})


def test_old_worker_that_is_shutting_down_does_not_take_over(log: Workers) -> None:
    log.stop("b")
    log.done(UpdateSession("a", log.incarnations["a"], 0))
    log.stop("xy")
    assert log.in_effect == NEW
    log.stop("a")
    assert log.in_effect == NEW


def test_other_application_withdraws_nothing(log: Workers) -> None:
    log.stop("xyab")
    log.start("r", handlers=("other",), application="reports")
    assert log.in_effect == NEW


def test_pause_outlasts_a_removal_that_is_rolled_back(log: Workers) -> None:
    log.done(PauseSchedule("default", "only-2"))
    log.deploy("z", 3)
    log.stop("z")
    assert log.machine.schedules.records["default", "only-2"].paused
    log.deploy("z", 3)
    log.stop("xy")
    assert log.in_effect == (3, {"changed": 3, "only-3": 3})


def test_cluster_forgets_the_oldest_unused_releases(log: Workers, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(releases, "MAX_UNUSED_RELEASES", 1)
    log.deploy("z", 3)
    log.stop("xyab")
    log.deploy("c", 2)
    assert log.in_effect[0] == 3
    log.deploy("d", 1)
    assert log.in_effect[0] == 1
