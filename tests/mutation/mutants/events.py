"""Deliberate bugs in the event stream and in waiting for tasks to finish."""

from collections.abc import Callable, Sequence
from typing import Any

from quorate.consensus.peer import Peer
from quorate.consensus.replica.reactor import EventSink, IndexedEvent, Reactor, Subscription, TaskCallback
from quorate.scheduling.model.task import TaskId
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def resume_at_the_next_entry(patch: Patcher) -> None:
    """When a subscriber resumes partway through the events of one log entry, skip the rest of those events."""
    subscribe = Reactor.subscribe

    def mutated(self: Reactor, after: tuple[int, int] | None, sink: EventSink) -> Subscription:
        def only_others(stamped: Sequence[IndexedEvent]) -> None:
            others = [event for event in stamped if after is None or after[0] != event.at or after == (0, 0)]
            if others or not stamped:
                sink(others)

        return subscribe(self, after, only_others)

    patch.setattr(Reactor, "subscribe", mutated)


def block_waiters_of_finished_task(patch: Patcher) -> None:
    """Never answer a client that starts waiting for a task after the task has finished."""
    wait: Callable[..., Any] = Peer.wait

    def mutated(self: Peer, task: TaskId, woken: TaskCallback) -> Callable[[], None]:
        find, self.find = self.find, always(None)
        try:
            stop: Callable[[], None] = wait(self, task, woken)
        finally:
            self.find = find
        return stop

    patch.setattr(Peer, "wait", mutated)
