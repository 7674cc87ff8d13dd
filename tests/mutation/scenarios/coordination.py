"""Scenarios for rare lock interleavings."""

from quorate.consensus.protocol.commands import Acquire, Command, Done, OpenClientSession, Release
from tests.mutation.scenarios.harness import ReplyRecorder, ScenarioCluster, require


def delayed_lock_release() -> None:
    """Repeat an old release request after the owner has reacquired the lock. The owner must keep the lock."""
    cluster = ScenarioCluster(161)
    leader = cluster.leader()

    def call(command: Command) -> ReplyRecorder:
        reply, peer = ReplyRecorder(), cluster.peer(leader)
        peer.propose(command, peer.now() + 5.0, reply)
        cluster.world.wake(leader)
        cluster.run_until(reply.answered, 5.0, "the command is answered")
        return reply

    def acquire(key: str) -> int:
        outcome = call(Acquire("lock", "default", ("door",), "program", "", key, wait_ms=1_000)).outcome
        assert isinstance(outcome, Done)
        return int(outcome.value[1])

    call(OpenClientSession("program", 60_000))
    first = acquire("one")
    release = Release("lock", "default", "door", "program", "", first)
    require(call(release).done, "fences", "the holder could not release the lock")
    acquire("two")
    require(call(release).rejected, "fences", "a release with a stale fencing token was accepted")
    holders = cluster.peer(leader).machine.coordination.holders(("lock", "default", "door"))
    require(len(holders) == 1, "fences", "a release with a stale fencing token freed a newer grant")
    cluster.finish()
