"""Scenarios in which a disk hangs or a peer restarts without a quorum."""

from quorate.netsim.scenario.operations import OutboxParams
from quorate.netsim.scenario.scenario import Fault, Load, Operation, Scenario
from tests.mutation.scenarios.harness import play_or_raise

RESTART_AFTER_PAUSE = Scenario(
    name="a peer restarts alone just after a pause",
    seconds=9.0,
    faults=(Fault(at=3.02, do="restart_alone", on=("a",), for_s=5.0),),
    operations=(
        Operation(at=1.5, do="submit", via="a", key="k"),
        Operation(at=3.0, do="pause", via="a", key="cluster"),
        Operation(at=4.0, do="submit_outbox", via="a", key="offline", params=OutboxParams(run_offline=True)),
        Operation(at=8.9, do="resume", via="a", key="cluster"),
    ),
)
HUNG_LEADER, HUNG_FOLLOWER = (
    Scenario(
        name=f"the {role}'s disk hangs",
        seconds=8.0,
        load=Load(rate=10.0),
        faults=(Fault(at=2.0, do="disk_hang", on=(role,), for_s=5.0),),
    )
    for role in ("leader", "follower")
)


def leader_disk_hangs() -> None:
    """Block the leader's flushes for five seconds. It must step down."""
    play_or_raise(HUNG_LEADER)


def follower_disk_hangs() -> None:
    """Block a follower's flushes for five seconds. It must report that it is not ready."""
    play_or_raise(HUNG_FOLLOWER)


def restart_alone_after_pause() -> None:
    """Cut the power before a peer has stored the commit of a pause. It must obey the pause without a quorum."""
    play_or_raise(RESTART_AFTER_PAUSE)
