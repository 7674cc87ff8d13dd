"""Scenarios in which the checkers of large values once reported a false violation."""

from quorate.netsim.runner.play import play
from quorate.netsim.scenario.scenario import Conditions, Fault, Operation, Scenario


def test_rollback_may_delete_a_flushed_blob_that_a_third_voter_has_not_copied() -> None:
    scenario = Scenario(
        name="a holder's disk is reverted",
        seed=109,
        seconds=3.544,
        conditions=Conditions(step_delay_s=0.001, large_share=0.2),
        faults=(
            Fault(at=1.84, do="revert", for_s=0.0, amount="stopped"),
            Fault(at=1.842, do="kill_twice", on=("c",), for_s=1.627),
        ),
        operations=(Operation(at=3.0, do="submit", via="c", key="k34"),),
    )
    assert play(scenario).violation is None
