"""Record a peer's event stream during a measurement."""

import http.client
import threading

import msgspec

from bench.cluster import BenchCluster
from tests.netsim.checkers.rounds import LoggedTaskEvent


class _TaskEvent(msgspec.Struct):
    kind: str
    task: str
    peer: str | None


class EventRecorder:
    """Records an event stream from the first peer. Decoding is deferred so that it does not affect the measurement."""

    def __init__(self, cluster: BenchCluster, path: str) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", cluster.ports["a"])
        self._connection.request("GET", path, headers={"Accept": "text/event-stream"})
        self._response = self._connection.getresponse()
        self._lines: list[bytes] = []
        self._thread = threading.Thread(target=self._record, daemon=True)
        self._thread.start()

    def _record(self) -> None:
        for line in self._response:
            self._lines.append(line)

    def events(self) -> list[LoggedTaskEvent]:
        """Return the events received so far."""
        return parse_events(list(self._lines))


def parse_events(lines: list[bytes]) -> list[LoggedTaskEvent]:
    """Parse server-sent task events.

    Raises RuntimeError on any other event type, which means that events were lost.
    """
    events = []
    index, n = 0, 0
    for line in lines:
        field, _, value = line.decode().rstrip().partition(": ")
        if field == "event" and value != "task":
            raise RuntimeError(f"unexpected event type in the task stream: {value}")
        if field == "id":
            index, n = map(int, value.split("."))
        elif field == "data":
            event = msgspec.json.decode(value, type=_TaskEvent)
            events.append(LoggedTaskEvent(index, n, event.kind, event.task, event.peer or ""))
    return events
