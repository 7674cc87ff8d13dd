"""Slow clients that read the event stream or wait for tasks, and that disconnect and reconnect at random.

These clients do not affect the cluster. They only record what they receive. A subscriber loses its buffered events when
it disconnects, and resumes on any peer after the last event that it read.
"""

from collections import deque
from collections.abc import Callable, Sequence

from quorate.consensus.replica.reactor import IndexedEvent, Subscription
from quorate.netsim.checkers.core.client_record import GAP, ClientRecord, ObservedStream, ObservedWait
from quorate.netsim.checkers.core.event_log import summarize_event
from quorate.netsim.scenario.scenario import Operation
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.faults.base import resolve_peers
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TaskId

RETRY_DELAY_S = 0.2
"""Delay before a client tries again when no peer is running."""
DISCONNECT_PROBABILITY = 0.3
"""Probability that a subscriber disconnects at each poll."""
FAST_POLL_S = 0.1
"""Polling interval after the workload has stopped, when subscribers read all available events."""


def pick_live_host(world: World, via: str, rng: SeededEntropy) -> SimHost | None:
    """Return the host `via` if it is running, otherwise a random running host, or None if there is none."""
    live = world.live()
    if via != "any":
        named = resolve_peers(world, (via,), [])
        for host in live:
            if host.id in named:
                return host
    return rng.choice(live) if live else None


class SlowClients:
    """Starts the simulated clients that read events slowly or wait for tasks."""

    def __init__(self, world: World, record: ClientRecord) -> None:
        self.world = world
        self.record = record
        self.is_slow = True
        """Whether the clients are deliberately slow.

        It becomes False when the workload ends, so that they catch up.
        """
        self.waiting = 0

    def subscribe(self, operation: Operation, rng: SeededEntropy) -> None:
        stream = ObservedStream()
        self.record.streams.append(stream)
        SlowSubscriber(self, stream, operation.via, rng).resume()

    def wait(self, task: TaskId, operation: Operation, rng: SeededEntropy) -> None:
        self.waiting += 1
        SlowWaiter(self, task, operation.via, rng).connect()

    def outstanding(self) -> str:
        return f"{self.waiting} clients are still waiting for a task to end" if self.waiting else ""


class SlowSubscriber:
    """An event subscriber that is disconnected when its buffer on the peer overflows."""

    def __init__(self, clients: SlowClients, stream: ObservedStream, via: str, rng: SeededEntropy) -> None:
        self._clients = clients
        self._world = clients.world
        self._stream = stream
        self._via = via
        self._rng = rng
        self._poll_interval_s = rng.between(0.05, 0.6)
        self._batch_size = 1 + rng.below(30)
        self._buffer_events = 20 + rng.below(200)
        self._buffer: deque[IndexedEvent | None] = deque()
        """Events that the subscriber has not read yet.

        None marks a point at which the peer reported missing events.
        """
        self._buffer_limit = 0
        """The number of unread events at which the subscriber is disconnected.

        It is the number of events that were waiting when the subscriber connected, plus a fixed margin.
        """
        self._subscription: Subscription | None = None
        self._host: SimHost | None = None
        self._boot_id = 0

    def resume(self) -> None:
        host = pick_live_host(self._world, self._via, self._rng)
        self._via = "any"
        if host is None or host.peer is None:
            self._world.after(RETRY_DELAY_S, self.resume)
            return
        buffer: deque[IndexedEvent | None] = deque()
        self._buffer, self._host, self._boot_id = buffer, host, host.boot_id
        after = self._stream.position
        self._subscription = host.peer.subscribe(after, self._sink_of(buffer))
        if self._subscription.gap:
            self._stream.events.append(GAP)
        self._buffer_limit = len(buffer) + self._buffer_events
        at, n = after
        self._world.trace.record(self._world.now, "subscribe", host.id, after=f"{at}.{n}", gap=self._subscription.gap)
        self._schedule_poll()

    @staticmethod
    def _sink_of(buffer: deque[IndexedEvent | None]) -> Callable[[Sequence[IndexedEvent]], None]:
        return lambda events: buffer.extend(events or (None,))

    def _schedule_poll(self) -> None:
        self._world.after(self._poll_interval_s if self._clients.is_slow else FAST_POLL_S, self._poll)

    def _poll(self) -> None:
        host, subscription = self._host, self._subscription
        assert host is not None
        assert subscription is not None
        if host.boot_id != self._boot_id or len(self._buffer) > self._buffer_limit or self._should_disconnect():
            subscription.close()
            self._world.after(self._rng.between(0.02, 1.0), self.resume)
            return
        if self._buffer and not host.frozen:
            self._read()
        self._schedule_poll()

    def _read(self) -> None:
        waiting = len(self._buffer)
        for _ in range(min(waiting, self._batch_size) if self._clients.is_slow else waiting):
            indexed = self._buffer.popleft()
            if indexed is None:
                self._stream.events.append(GAP)
            else:
                self._stream.add_event(indexed.at, indexed.n, summarize_event(indexed.event))

    def _should_disconnect(self) -> bool:
        return self._clients.is_slow and self._rng.with_probability(DISCONNECT_PROBABILITY)


class SlowWaiter:
    """Waits for a task to end. After a timeout it disconnects and later retries on any peer."""

    def __init__(self, clients: SlowClients, task: TaskId, via: str, rng: SeededEntropy) -> None:
        self._clients = clients
        self._world = clients.world
        self._task = task
        self._via = via
        self._rng = rng
        self._wait: ObservedWait | None = None
        self._stop: Callable[[], None] = lambda: None

    def connect(self) -> None:
        host = pick_live_host(self._world, self._via, self._rng)
        self._via = "any"
        if host is None or host.peer is None:
            self._world.after(RETRY_DELAY_S, self.connect)
            return
        self._wait = self._clients.record.add_wait(host.id, self._task)
        self._world.trace.record(self._world.now, "wait", host.id, task=self._task)
        self._stop = host.peer.wait(self._task, self._wait.notify)
        self._world.after(self._rng.between(0.02, 1.0), self._on_timeout)

    def _on_timeout(self) -> None:
        assert self._wait is not None
        if self._wait.calls or self._task in self._clients.record.purge_requested:
            self._clients.waiting -= 1
            return
        self._stop()  # This is harmless if the peer has crashed.
        self._world.after(self._rng.between(0.1, 4.0), self.connect)
