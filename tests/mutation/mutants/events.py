"""Mistakes in what followers of the event stream and late waiters are told."""

from collections.abc import Callable, Sequence
from typing import Any

from quorate.consensus.peer import Peer
from quorate.consensus.replica.reactor import EventSink, IndexedEvent, Reactor, Subscription, TaskCallback
from quorate.scheduling.model.task import TaskId
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def keep_quiet_about_a_gap(patch: Patcher) -> None:
    """Who resumes behind what is kept is told nothing of what is missing."""
    subscribe = Reactor.subscribe

    def without_a_word(self: Reactor, after: tuple[int, int] | None, sink: EventSink) -> Subscription:
        subscription = subscribe(self, after, sink)
        subscription.gap = False
        return subscription

    patch.setattr(Reactor, "subscribe", without_a_word)


def keep_quiet_about_an_install(patch: Patcher) -> None:
    """Who follows while a snapshot takes the place of events is told nothing of it."""
    restart = Reactor.restart

    def without_a_word(self: Reactor, index: int) -> None:
        subscriptions, self._subscriptions = self._subscriptions, []
        restart(self, index)
        self._subscriptions = subscriptions

    patch.setattr(Reactor, "restart", without_a_word)


def tell_a_reader_again(patch: Patcher) -> None:
    """Who resumes at a replica that is behind hears its past as well."""

    def all_of_it(self: Subscription, stamped: list[IndexedEvent]) -> None:
        self.sink(stamped)

    patch.setattr(Subscription, "deliver", all_of_it)


def resume_at_the_next_entry(patch: Patcher) -> None:
    """The rest of the entry in which a reader stopped is left out."""
    subscribe = Reactor.subscribe

    def behind_the_entry(self: Reactor, after: tuple[int, int] | None, sink: EventSink) -> Subscription:
        def only_others(stamped: Sequence[IndexedEvent]) -> None:
            others = [each for each in stamped if after is None or after[0] != each.at or after == (0, 0)]
            if others or not stamped:
                sink(others)

        return subscribe(self, after, only_others)

    patch.setattr(Reactor, "subscribe", behind_the_entry)


def let_late_waiters_sleep(patch: Patcher) -> None:
    """Who asks for a task that has ended waits for its end."""
    wait: Callable[..., Any] = Peer.wait

    def for_the_next_end(self: Peer, task: TaskId, woken: TaskCallback) -> Callable[[], None]:
        find, self.find = self.find, always(None)  # type: ignore[method-assign]  # for this one call
        try:
            stop: Callable[[], None] = wait(self, task, woken)
        finally:
            self.find = find  # type: ignore[method-assign]  # as it was
        return stop

    patch.setattr(Peer, "wait", for_the_next_end)
