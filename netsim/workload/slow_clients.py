"""Slow clients that read the event stream or wait for tasks, and that disconnect and reconnect at random.

These clients do not affect the cluster. They only record what they receive. A subscriber loses its buffered events when
it disconnects, and resumes on any peer after the last event that it read.
"""

from collections import deque
from collections.abc import Callable

from quorate.consensus.replica.reactor import IndexedEvent
from quorate.netsim.checkers.core.client_record import GAP, ObservedStream, ObservedWait
from quorate.netsim.checkers.core.event_log import summarize_event
from quorate.netsim.workload.base import SimClient
from quorate.scheduling.model.task import TaskId

RETRY_DELAY_S = 0.2
"""Delay before a client tries again when no peer is running."""
DISCONNECT_PROBABILITY = 0.3
"""Probability that a subscriber disconnects at each poll."""
FAST_POLL_S = 0.1
"""Polling interval after the workload has stopped, when subscribers read all available events."""
WAITING = "clients are still waiting for a task to end"


class SlowSubscriber(SimClient):
    """An event subscriber that is disconnected when its buffer on the peer overflows."""

    def start(self) -> None:
        self._stream = ObservedStream()
        self.record.streams.append(self._stream)
        self._poll_interval_s = self.rng.between(0.05, 0.6)
        self._batch_size = 1 + self.rng.below(30)
        self._buffer_events = 20 + self.rng.below(200)
        self._resume()

    def _resume(self) -> None:
        if (host := self.pick_host()) is None:
            self.world.after(RETRY_DELAY_S, self._resume)
            return
        # In the buffer of unread events, None marks a point at which the peer reported missing events.
        buffer: deque[IndexedEvent | None] = deque()
        at, n = self._stream.position
        subscription = host.live_peer.subscribe((at, n), lambda events: buffer.extend(events or (None,)))
        if subscription.gap:
            self._stream.events.append(GAP)
        self.world.record("subscribe", host.id, after=f"{at}.{n}", gap=subscription.gap)
        boot_id = host.boot_id
        limit = len(buffer) + self._buffer_events

        def poll() -> None:
            is_slow = self.shared.is_running
            is_lost = host.boot_id != boot_id or len(buffer) > limit
            if is_lost or (is_slow and self.rng.with_probability(DISCONNECT_PROBABILITY)):
                subscription.close()
                self.world.after(self.rng.between(0.02, 1.0), self._resume)
                return
            if not host.frozen:
                self._read(buffer, min(len(buffer), self._batch_size) if is_slow else len(buffer))
            self._poll_later(poll)

        self._poll_later(poll)

    def _poll_later(self, poll: Callable[[], None]) -> None:
        self.world.after(self._poll_interval_s if self.shared.is_running else FAST_POLL_S, poll)

    def _read(self, buffer: deque[IndexedEvent | None], count: int) -> None:
        for _ in range(count):
            if (indexed := buffer.popleft()) is None:
                self._stream.events.append(GAP)
            else:
                self._stream.add_event(indexed.at, indexed.n, summarize_event(indexed.event))


class SlowWaiter(SimClient):
    """Waits for a task to end. After a timeout it disconnects and later retries on any peer."""

    def start(self) -> None:
        if task := self.shared.accepted.get(self.key):
            self.shared.pending[WAITING] += 1
            self._wait(task)

    def _wait(self, task: TaskId) -> None:
        if (host := self.pick_host()) is None:
            self.world.after(RETRY_DELAY_S, self._wait, task)
            return
        wait = ObservedWait(host.id, task)
        self.record.waits.append(wait)
        self.world.record("wait", host.id, task=task)
        disconnect = host.live_peer.wait(task, wait.notify)
        self.world.after(self.rng.between(0.02, 1.0), self._on_timeout, wait, disconnect)

    def _on_timeout(self, wait: ObservedWait, disconnect: Callable[[], None]) -> None:
        if wait.calls or wait.task in self.record.purge_requested:
            self.shared.pending[WAITING] -= 1
        else:
            disconnect()  # This is harmless if the peer has crashed.
            self.world.after(self.rng.between(0.1, 4.0), self._wait, wait.task)
