"""Locks at moments that programs seldom come to."""

from quorate.consensus.protocol.commands import Acquire, Command, Done, OpenClientSession, Release
from tests.mutation.scenarios.harness import ReplyRecorder, ScenarioCluster, require


def a_release_comes_late() -> None:
    """It was on its way while its owner let go otherwise, and was given the lock again: the new grant stands."""
    stage = ScenarioCluster(161)
    leader = stage.leader()

    def told(command: Command) -> ReplyRecorder:
        asked, peer = ReplyRecorder(), stage.peer(leader)
        peer.propose(command, peer.now() + 5.0, asked)
        stage.world.wake(leader)
        stage.run_until(asked.answered, 5.0, "an answer")
        return asked

    def granted(key: str) -> int:
        outcome = told(Acquire("lock", "default", ("door",), "program", "", key, wait_ms=1_000)).outcome
        assert isinstance(outcome, Done)
        return int(outcome.value[1])

    told(OpenClientSession("program", 60_000))
    first = granted("one")
    release = Release("lock", "default", "door", "program", "", first)
    require(told(release).done, "fences", "a holder could not let go")
    granted("two")
    require(told(release).rejected, "fences", "a release under an old fence was taken")
    holders = stage.peer(leader).machine.coordination.holders(("lock", "default", "door"))
    require(len(holders) == 1, "fences", "a release under an old fence let go of a new grant")
    stage.finish()
