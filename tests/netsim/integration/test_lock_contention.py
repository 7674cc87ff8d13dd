"""Tests of many lock clients during a restart of the whole cluster."""

import pytest

from quorate.netsim.runner.play import play
from quorate.netsim.scenario.operations import LockParams
from quorate.netsim.scenario.scenario import Conditions, Fault, Operation, Scenario, TaskFlow

TTL_S = 30.0


def contention_scenario(count: int) -> Scenario:
    """Build a scenario in which `count` clients hold separate locks and `count` more wait for one lock."""
    spread_s = count / 500
    holders = [
        Operation(
            at=1 + n / count * spread_s, do="acquire", key=f"own{n}", params=LockParams(ttl_s=TTL_S, for_s=spread_s + 6)
        )
        for n in range(count)
    ]
    waiters = [
        Operation(at=1 + n / count * spread_s, do="acquire", key="door", params=LockParams(ttl_s=TTL_S, for_s=0.0))
        for n in range(count)
    ]
    return Scenario(
        name="all peers crash under heavy lock contention",
        seed=1,
        seconds=spread_s + 8,
        conditions=Conditions(snapshot_entries=400),
        operations=(
            Operation(at=1.0, do="submit", key="k1", flow=TaskFlow()),
            Operation(at=1.0, do="acquire", key="door", params=LockParams(ttl_s=TTL_S, for_s=spread_s + 4)),
            *holders,
            *waiters,
        ),
        faults=(Fault(at=spread_s + 2, do="kill", on=("all",), for_s=1.0),),
    )


@pytest.mark.slow
@pytest.mark.parametrize("count", [50, pytest.param(1_000, marks=pytest.mark.soak)])
def test_locks_and_queue_positions_survive_full_restart(count: int) -> None:
    outcome = play(contention_scenario(count))
    assert outcome.violation is None
    assert outcome.checks["mutual_exclusion"]
