"""Break scheduling rules on purpose and verify that a named test fails.

Random simulations rarely or never expose these bugs, so each is paired with a specific test.
"""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import pytest

from quorate.consensus.execution.assignment import CapacityLedger
from quorate.consensus.fsm.resources import pauses, priority
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.leader.cron import CronScheduler
from quorate.scheduling.model.task import Task
from tests.consensus.execution import test_capacity_reservation
from tests.consensus.fsm.resources import test_quotas_throttles_pauses
from tests.consensus.fsm.store import test_ready_queue
from tests.netsim.integration import test_schedules


def unbounded_run_time(patch: pytest.MonkeyPatch) -> None:
    """Record a run time of decades after a clock jump, instead of capping it."""
    patch.setattr(priority, "MAX_RUN_MS", 1 << 80)


def report_paused_if_any_peer_is(patch: pytest.MonkeyPatch) -> None:
    """Report a task as paused if any peer is paused, even if another peer could run it."""

    def of_any(store: Store, _task: Task) -> list[str]:
        return [peer for kind, peer in sorted(store.pauses.records) if kind == "peer"]

    patch.setattr(pauses, "_suitable_peers", of_any)


def resume_schedule_from_now(patch: pytest.MonkeyPatch) -> None:
    """Resume a stalled schedule from the current time, skipping missed occurrences."""
    after_last = CronScheduler._next_after_last

    def next_from_now(self: CronScheduler, schedule: Any) -> int | None:
        next_ms, now_ms = after_last(self, schedule), self._replica.ports.clock.wall_ms()
        return None if next_ms is None else max(next_ms, now_ms - now_ms % 60_000 + 60_000)

    patch.setattr(CronScheduler, "_next_after_last", next_from_now)


def reserve_capacity_on_every_peer(patch: pytest.MonkeyPatch) -> None:
    """Reserve capacity for a large task on every peer, which blocks all small tasks."""
    keep = CapacityLedger.reserve

    def everywhere(self: CapacityLedger, peer: str, requires: Mapping[str, int]) -> None:
        for each in self.held if peer else ():
            keep(self, each, requires)

    patch.setattr(CapacityLedger, "reserve", everywhere)


class Mutant(NamedTuple):
    apply: Callable[[pytest.MonkeyPatch], None]
    check: Callable[[], None]


MUTANTS = [
    Mutant(
        unbounded_run_time,
        test_ready_queue.test_estimated_handler_run_time_is_capped_after_wall_clock_jump,
    ),
    Mutant(
        report_paused_if_any_peer_is,
        test_quotas_throttles_pauses.test_task_is_paused_when_all_suitable_peers_are_paused,
    ),
    Mutant(
        resume_schedule_from_now, test_schedules.test_stalled_schedule_catches_up_once_new_leader_knows_its_time_zone
    ),
    Mutant(
        reserve_capacity_on_every_peer,
        test_capacity_reservation.test_exactly_one_peer_reserves_capacity_for_starved_task,
    ),
]


@pytest.mark.exhaustive
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.apply.__name__)
def test_each_scheduling_bug_fails_the_test_paired_with_it(mutant: Mutant, monkeypatch: pytest.MonkeyPatch) -> None:
    mutant.apply(monkeypatch)
    with pytest.raises(AssertionError):
        mutant.check()
