"""Events as a peer sends them, read while a figure is taken and looked at when it is over."""

import http.client
import threading

import msgspec

from bench.cluster import BenchCluster
from quorate.netsim.checkers.scheduling.rounds import LoggedTaskEvent


class _TaskEvent(msgspec.Struct):
    kind: str
    task: str
    peer: str | None


class EventRecorder:
    """`GET path` at the first peer, from now on. Lines are kept as they come: decoding them would cost the figure."""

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
        """All so far."""
        return parse_events(list(self._lines))


def parse_events(lines: list[bytes]) -> list[LoggedTaskEvent]:
    """Of a stream of server-sent events about tasks. Raises RuntimeError if some are missing from it."""
    seen = []
    index, n = 0, 0
    for line in lines:
        word, _, said = line.decode().rstrip().partition(": ")
        if word == "event" and said != "task":
            raise RuntimeError(f"an event of another kind among those of tasks: {said}")
        if word == "id":
            index, n = map(int, said.split("."))
        elif word == "data":
            told = msgspec.json.decode(said, type=_TaskEvent)
            seen.append(LoggedTaskEvent(index, n, told.kind, told.task, told.peer or ""))
    return seen
