"""Very many programs at once, while every peer dies and comes back."""

import pytest

from quorate.netsim.runner.play import play
from quorate.netsim.scenario.operations import LockParams
from quorate.netsim.scenario.scenario import Conditions, Fault, Operation, Scenario, TaskFlow

TTL_S = 30.0


def contention_scenario(many: int) -> Scenario:
    """So many hold a lock each, and as many wait for one."""
    spread_s = many / 500
    holders = [
        Operation(at=1 + n / many * spread_s, do="hold", key=f"own{n}", ask=LockParams(ttl_s=TTL_S, for_s=spread_s + 6))
        for n in range(many)
    ]
    line = [
        Operation(at=1 + n / many * spread_s, do="hold", key="door", ask=LockParams(ttl_s=TTL_S, for_s=0.0))
        for n in range(many)
    ]
    return Scenario(
        name="all die while many hold and many wait",
        seed=1,
        seconds=spread_s + 8,
        conditions=Conditions(snapshot_entries=400),
        operations=(
            Operation(at=1.0, do="submit", key="k1", flow=TaskFlow()),
            Operation(at=1.0, do="hold", key="door", ask=LockParams(ttl_s=TTL_S, for_s=spread_s + 4)),
            *holders,
            *line,
        ),
        faults=(Fault(at=spread_s + 2, do="kill", on=("all",), for_s=1.0),),
    )


@pytest.mark.parametrize("many", [50, pytest.param(1_000, marks=pytest.mark.soak)])
def test_nobody_loses_what_he_holds_or_his_place_in_line_when_all_peers_restart(many: int) -> None:
    """Judged by all checkers: nobody overtakes, nobody gets in beside another, and everybody is served."""
    outcome = play(contention_scenario(many))
    assert outcome.violation is None
    assert outcome.report.checks["nobody_overtakes"]
