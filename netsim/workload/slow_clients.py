"""Clients that take their time: they follow the event stream and read late, or wait for a task and come back late.

Laws:
- They only listen: nothing of the cluster goes otherwise because they are there.
- What they were told goes into the record; they judge nothing.
- A follower resumes behind the last event it has read, on any peer; what was on its way to it is lost to it.
"""

from collections import deque
from collections.abc import Callable, Sequence

from quorate.consensus.replica.reactor import IndexedEvent, Subscription
from quorate.netsim.checkers.core.client_record import ClientRecord, ObservedStream, ObservedWait
from quorate.netsim.checkers.core.event_log import summarize_event
from quorate.netsim.scenario.scenario import Operation
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.faults.base import resolve_peers
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TaskId

RETRY_DELAY_S = 0.2
"""Until who found nobody to ask looks again."""
DISCONNECT_PROBABILITY = 0.3
"""How often a follower has had enough for now when it looks."""
FAST_POLL_S = 0.1
"""Between two looks of a follower when the load is over: then it reads everything there is."""


def pick_live_host(world: World, via: str, draw: SeededEntropy) -> SimHost | None:
    """The one named, if it lives; any other that does. None: nobody does."""
    live = world.live()
    if via != "any":
        named = resolve_peers(world, (via,), [])
        for machine in live:
            if machine.id in named:
                return machine
    return live[draw.below(len(live))] if live else None


class SlowClients:
    """All of one world."""

    def __init__(self, world: World, record: ClientRecord) -> None:
        self.world = world
        self.record = record
        self.is_slow = True
        """While the load goes on."""
        self.waiting = 0

    def follow(self, operation: Operation, draw: SeededEntropy) -> None:
        followed = ObservedStream()
        self.record.streams.append(followed)
        SlowSubscriber(self, followed, operation.via, draw).resume()

    def wait(self, task: TaskId, operation: Operation, draw: SeededEntropy) -> None:
        self.waiting += 1
        SlowWaiter(self, task, operation.via, draw).connect()

    def outstanding(self) -> str:
        return f"{self.waiting} still wait to be told of an end" if self.waiting else ""


class SlowSubscriber:
    """One reader of the event stream. Its buffer, in the peer's process, is bounded; one that overflows is dropped."""

    def __init__(self, clients: SlowClients, followed: ObservedStream, via: str, draw: SeededEntropy) -> None:
        self._clients = clients
        self._world = clients.world
        self._stream = followed
        self._via = via
        self._rng = draw
        self._poll_interval_s = draw.between(0.05, 0.6)
        self._batch_size = 1 + draw.below(30)
        self._buffer_events = 20 + draw.below(200)
        self._buffer: deque[IndexedEvent | None] = deque()
        """None: events are missing here."""
        self._buffer_limit = 0
        """How much may wait in it: what was there to begin with, and a few."""
        self._subscription: Subscription | None = None
        self._host: SimHost | None = None
        self._boot_id = 0

    def resume(self) -> None:
        machine = pick_live_host(self._world, self._via, self._rng)
        self._via = "any"
        if machine is None or machine.peer is None:
            self._world.after(RETRY_DELAY_S, self.resume)
            return
        buffer: deque[IndexedEvent | None] = deque()
        self._buffer, self._host, self._boot_id = buffer, machine, machine.boot_id
        after = self._stream.position
        self._subscription = machine.peer.subscribe(after, self._sink_of(buffer))
        if self._subscription.gap:
            self._stream.add_gap()
        self._buffer_limit = len(buffer) + self._buffer_events
        at, n = after
        self._world.trace.record(self._world.now, "follow", machine.id, after=f"{at}.{n}", gap=self._subscription.gap)
        self._schedule_poll()

    @staticmethod
    def _sink_of(buffer: deque[IndexedEvent | None]) -> Callable[[Sequence[IndexedEvent]], None]:
        return lambda events: buffer.extend(events or (None,))

    def _schedule_poll(self) -> None:
        self._world.after(self._poll_interval_s if self._clients.is_slow else FAST_POLL_S, self._poll)

    def _poll(self) -> None:
        machine, subscription = self._host, self._subscription
        assert machine is not None
        assert subscription is not None
        if machine.boot_id != self._boot_id or len(self._buffer) > self._buffer_limit or self._should_disconnect():
            subscription.close()
            self._world.after(self._rng.between(0.02, 1.0), self.resume)
            return
        if self._buffer and not machine.frozen:
            self._read()
        self._schedule_poll()

    def _read(self) -> None:
        waiting = len(self._buffer)
        for _ in range(min(waiting, self._batch_size) if self._clients.is_slow else waiting):
            stamped = self._buffer.popleft()
            if stamped is None:
                self._stream.add_gap()
            else:
                self._stream.add_event(stamped.at, stamped.n, summarize_event(stamped.event))

    def _should_disconnect(self) -> bool:
        return self._clients.is_slow and self._rng.with_probability(DISCONNECT_PROBABILITY)


class SlowWaiter:
    """Waits for the end of a task, goes away when that takes too long, and comes back late, to any peer."""

    def __init__(self, clients: SlowClients, task: TaskId, via: str, draw: SeededEntropy) -> None:
        self._clients = clients
        self._world = clients.world
        self._task = task
        self._via = via
        self._rng = draw
        self._wait: ObservedWait | None = None
        self._stop: Callable[[], None] = _noop

    def connect(self) -> None:
        machine = pick_live_host(self._world, self._via, self._rng)
        self._via = "any"
        if machine is None or machine.peer is None:
            self._world.after(RETRY_DELAY_S, self.connect)
            return
        self._wait = self._clients.record.add_wait(machine.id, self._task)
        self._world.trace.record(self._world.now, "wait", machine.id, task=self._task)
        self._stop = machine.peer.wait(self._task, self._wait.notify)
        self._world.after(self._rng.between(0.02, 1.0), self._on_timeout)

    def _on_timeout(self) -> None:
        assert self._wait is not None
        if self._wait.calls or self._task in self._clients.record.purge_requested:
            self._clients.waiting -= 1
            return
        self._stop()  # of a process that has died meanwhile there is nothing left to stop
        self._world.after(self._rng.between(0.1, 4.0), self.connect)


def _noop() -> None:
    """Nothing is waited for yet."""
