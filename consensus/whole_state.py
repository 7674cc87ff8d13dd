"""A whole state takes the place of the one reached entry by entry: of a snapshot of our own at the start, or of the
leader's, when we lack too much.

Law: events on the way to it never come by. Whoever waits here for something is told what the new state says of it.
"""

from collections.abc import Iterable
from typing import Protocol

from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.fsm import SnapshotRestore, StateMachine
from quorate.consensus.replica.history import HistoryBackfill
from quorate.consensus.replica.proposer import Proposer
from quorate.consensus.replica.reactor import Reactor
from quorate.consensus.replica.ticker import Ticker
from quorate.consensus.replica.waiters import CoordinationWaiters
from quorate.scheduling.model.task import TERMINAL_STATES, Task, TaskId


def restored(snapshot: Iterable[bytes]) -> StateMachine:
    """At the start, when nobody waits yet."""
    restore = SnapshotRestore()
    for chunk in snapshot:
        restore.feed(chunk)
    return restore.finish()


class Surroundings(Protocol):
    """What this needs of its peer."""

    ticker: Ticker
    machine: StateMachine
    reactor: Reactor
    proposer: Proposer
    waiters: CoordinationWaiters
    attempts: AttemptManager
    backfill: HistoryBackfill

    def find(self, task: TaskId) -> Task | None: ...


class WholeState:
    def __init__(self, peer: Surroundings) -> None:
        self._peer = peer
        self._restore: SnapshotRestore | None = None

    def begin(self) -> None:
        self._restore = SnapshotRestore()

    def feed(self, chunk: bytes) -> None:
        assert self._restore is not None
        self._restore.feed(chunk)

    def finish(self, index: int, _term: int) -> None:
        assert self._restore is not None
        peer, proposer = self._peer, self._peer.proposer
        machine = peer.machine = self._restore.finish()
        self._restore = None
        peer.reactor.restart(index)
        for number in proposer.numbers():
            outcome = machine.recorded(proposer.me, proposer.incarnation, number)
            if outcome is not None:
                proposer.on_applied(number, outcome, index)
        for task in peer.reactor.awaited_tasks():
            found = peer.find(task)
            if found is not None and found.state in TERMINAL_STATES:
                peer.reactor.wake(found)
        peer.waiters.resync()
        peer.attempts.resync(machine)
        peer.backfill.refresh()
        peer.ticker.request_tick()
