"""Deliberate bugs in the event stream and in waiting for tasks to finish."""

from collections.abc import Callable, Sequence
from typing import Any

from quorate.consensus.peer import Peer
from quorate.consensus.replica.reactor import EventSink, IndexedEvent, Reactor, Subscription, TaskCallback
from quorate.scheduling.model.task import TaskId
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def hide_event_gap_on_resume(patch: Patcher) -> None:
    """Do not report a gap when a subscriber resumes before the oldest retained event."""
    subscribe = Reactor.subscribe

    def mutated(self: Reactor, after: tuple[int, int] | None, sink: EventSink) -> Subscription:
        subscription = subscribe(self, after, sink)
        subscription.gap = False
        return subscription

    patch.setattr(Reactor, "subscribe", mutated)


def hide_event_gap_on_snapshot(patch: Patcher) -> None:
    """Do not tell subscribers that they missed events when their peer catches up from a snapshot."""
    restart = Reactor.restart

    def mutated(self: Reactor, index: int) -> None:
        subscriptions, self.subscriptions = self.subscriptions, []
        restart(self, index)
        self.subscriptions = subscriptions

    patch.setattr(Reactor, "restart", mutated)


def redeliver_events_on_resume(patch: Patcher) -> None:
    """Deliver events again when a subscriber resumes on a lagging replica."""

    def mutated(self: Subscription, stamped: list[IndexedEvent]) -> None:
        self.sink(stamped)

    patch.setattr(Subscription, "deliver", mutated)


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
