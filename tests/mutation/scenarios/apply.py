"""Scenarios for applying entries exactly once and in order.

They cover the PySyncObj defects S9 and S10, which `consensus/DESIGN.md` describes.
"""

from collections import Counter

from quorate.consensus.protocol.commands import Outcome
from quorate.consensus.protocol.messages import (
    AppendEntries,
)
from quorate.consensus.protocol.ports import PeerId
from tests.mutation.scenarios.harness import ScenarioCluster, require
from tests.mutation.scenarios.interceptor import MessageInterceptor, pass_through


class InjectedError(Exception):
    """An error that a scenario raises on purpose."""


def exception_during_apply() -> None:
    """Raise an exception while a log entry is applied. The peer must stop and recover its state from disk."""
    cluster = ScenarioCluster(61)
    victim = cluster.others(cluster.leader())[0]
    state = cluster.peer(victim).machine
    apply, runs = state.apply, Counter[int]()

    def explode(index: int, term: int, entry: bytes) -> object:
        runs[index] += 1
        require(runs[index] == 1, "apply_once", f"entry {index} ran {runs[index]} times on {victim}")
        apply(index, term, entry)
        raise InjectedError(f"after entry {index}")

    state.apply = explode  # type: ignore[method-assign, assignment]
    reply = cluster.submit(cluster.leader())
    _run_until_error(cluster, victim)
    cluster.run_until(reply.answered, 10.0, "the other peers commit the request")
    cluster.finish()


def exception_in_reply_callback() -> None:
    """Raise an exception in the callback that receives a proposal's result. No log entry may be applied twice."""
    cluster = ScenarioCluster(62)
    caller = cluster.others(cluster.leader())[0]
    peer = cluster.peer(caller)
    runs, apply = Counter[int](), peer.machine.apply

    def counted(index: int, term: int, entry: bytes) -> object:
        runs[index] += 1
        require(runs[index] == 1, "apply_once", f"entry {index} ran {runs[index]} times on {caller}")
        return apply(index, term, entry)

    def broken(_outcome: Outcome, _index: int) -> None:
        raise InjectedError("in the reply callback")

    peer.machine.apply = counted  # type: ignore[method-assign, assignment]
    peer.submit([cluster.new_task(caller, held=True)], peer.now() + 5.0, broken)
    cluster.world.wake(caller)
    _run_until_error(cluster, caller)
    cluster.finish()


def _run_until_error(cluster: ScenarioCluster, victim: PeerId) -> None:
    """Run until the injected error is raised, step the peer a few more times, and then restart it."""
    try:
        cluster.run(2.0)
    except InjectedError:
        for _ in range(3):
            try:
                cluster.peer(victim).step()
            except (InjectedError, RuntimeError, ValueError):
                continue
        cluster.world.kill(victim)
        cluster.world.start(victim)
        return
    require(False, "directed", "the injected error was not raised")


def proposal_committed_inside_snapshot() -> None:
    """Make a peer learn from a snapshot, instead of from the log, that its own proposal was committed.

    The peer must still answer the caller, using the result that is stored in the snapshot.
    """
    cluster = ScenarioCluster(65, snapshot_entries=20, keep_entries=5)
    interceptor = MessageInterceptor(cluster.world)
    leader = cluster.leader()
    requester = cluster.others(leader)[0]
    interceptor.rule = lambda _source, target, message: (
        None if isinstance(message, AppendEntries) and target == requester else message
    )
    reply = cluster.submit(requester, deadline_s=20.0)
    cluster.run(0.3)
    cluster.write(leader, 60)
    interceptor.rule = pass_through
    with cluster.partition(requester):
        cluster.run(2.5)
    cluster.run_until(reply.answered, 18.0, "the request is answered")
    require(reply.done, "idempotency", f"a committed request was reported as {reply.outcome}")
    cluster.finish()
