"""Let a temporary peer, which keeps no history, look up finished tasks in the history of a permanent peer.

A *search* is a function that reads the history and changes nothing. The temporary peer runs it against the rows that it
has fetched so far, and notes the queries that it cannot answer. It fetches those, and repeats the search until nothing
is missing. The code of the searches is therefore the same on all peers.

Invariants:

- A search succeeds only with the rows that a complete local history would have at the applied index. The other peer
  answers only after it has applied as much of the log, later rows come from the local log, and the result waits until
  this peer has applied as much as the other one.
- Rows are kept only until their search has ended.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import count, islice
from math import inf
from typing import Any, TypeVar

from quorate.consensus.protocol.bounds import MAX_NAME_CHARS
from quorate.consensus.protocol.levels import pack
from quorate.consensus.protocol.messages import MAX_QUERIES, HistoryQuery, LookupReply, LookupRequest
from quorate.consensus.protocol.ports import HistoryPort, HistoryView, PeerId
from quorate.consensus.replica.history import POLL_S, REQUEST_RETRY_S, HistoryHost
from quorate.scheduling.model.history import ArchivedRecord, HistoryPage, HistoryRow, RetentionFloor, decode_row
from quorate.scheduling.model.task import Task, TaskId, UniqueKey, unique_key_of

T = TypeVar("T")

_BEYOND_ALL = 1 << 62
"""A log index and row number that no cluster reaches, so that nothing waits for this history to be written."""


@dataclass(eq=False)
class _Search:
    function: Callable[[], Any]
    deadline: float
    then: Callable[[Any], object]
    time_out: Callable[[], object]
    rows: dict[HistoryQuery, HistoryRow | None] = field(default_factory=dict)
    """The newest known row for each query that was made. It is final only if the query is not in `unanswered`."""
    unanswered: dict[HistoryQuery, None] = field(default_factory=dict)
    index: int = 0
    """The highest log index that an answer reflects."""
    number: int = -1
    """The number of the request in flight."""
    send_at: float = -inf
    failures: int = 0

    def offer(self, query: HistoryQuery, row: HistoryRow) -> None:
        if query in self.rows and ((known := self.rows[query]) is None or known.end_seq < row.end_seq):
            self.rows[query] = row


class RemoteHistory:
    """The `HistoryPort` of a temporary peer. It stores nothing, and finds rows only during a search."""

    def __init__(self) -> None:
        self.searches: list[_Search] = []
        self.running: _Search | None = None

    def _find(self, query: HistoryQuery) -> Any:
        search = self.running
        # A longer name cannot be sent, and no row has one.
        if search is None or any(len(name) > MAX_NAME_CHARS for name in query.names):
            return None
        if query not in search.rows:
            search.rows[query] = search.unanswered[query] = None
        return search.rows[query]

    def find(self, task: TaskId) -> Task | None:
        return _as(Task, self._find(HistoryQuery("task", (task,))))

    def find_key(self, namespace: str, key: str) -> Task | None:
        return _as(Task, self._find(HistoryQuery("key", (namespace, key))))

    def find_unique_key(self, key: UniqueKey) -> Task | None:
        return _as(Task, self._find(HistoryQuery("unique_key", key)))

    def find_record(self, name: str) -> ArchivedRecord | None:
        return _as(ArchivedRecord, self._find(HistoryQuery("record", (name,))))

    def find_record_at(self, end_seq: int) -> ArchivedRecord | None:
        return _as(ArchivedRecord, self._find(HistoryQuery("record_at", (), end_seq)))

    def used_names(self, names: Sequence[str]) -> set[str]:
        return set(names)

    def used_keys(self, _namespace: str, keys: Sequence[str], /) -> set[str]:
        return set(keys)

    def append(self, _index: int, rows: Sequence[HistoryRow], /) -> None:
        for row in rows if self.searches else ():
            for query in _list_queries(row):
                for search in self.searches:
                    search.offer(query, row)

    # --- The peer has nothing to write, to wait for or to pass on. ---

    def readable_index(self) -> int:
        return _BEYOND_ALL

    def last_end(self) -> int:
        return _BEYOND_ALL

    def backlog(self) -> int:
        return 0

    def backlog_bytes(self) -> int:
        return 0

    def unavailable_reason(self) -> str:
        return ""

    def expedite(self) -> None: ...

    def advance(self, _index: int, /) -> None: ...

    def prune(self, _floor: RetentionFloor, /) -> None: ...

    def purge(self, _spans: Sequence[tuple[int, int]], /) -> None: ...

    def fill(self, _page: HistoryPage, /) -> None: ...

    def discard_after(self, _end_seq: int, _index: int, _replayed_after: int, /) -> None: ...

    def records_of(self, _task: TaskId, _after_end: int, _limit: int, /) -> list[ArchivedRecord]:
        raise OSError(_NO_HISTORY)

    def read_page(self, _after_end: int, _upto_end: int, _limit_bytes: int, /) -> HistoryPage:
        raise OSError(_NO_HISTORY)

    def open_view(self) -> HistoryView:
        raise OSError(_NO_HISTORY)


_NO_HISTORY = "a temporary peer keeps no history"


def _as(kind: type[T], row: object) -> T | None:
    return row if isinstance(row, kind) else None


def _list_queries(row: HistoryRow) -> Iterator[HistoryQuery]:
    """Yield the queries that find a row."""
    if isinstance(row, ArchivedRecord):
        yield HistoryQuery("record", (row.name,))
        yield HistoryQuery("record_at", (), row.end_seq)
        return
    yield HistoryQuery("task", (row.id,))
    yield HistoryQuery("key", (row.namespace, row.key))
    if (unique_key := unique_key_of(row)) is not None:
        yield HistoryQuery("unique_key", unique_key)


def _answer(history: HistoryPort, query: HistoryQuery) -> HistoryRow | None:
    match query.kind, query.names:
        case "task", (task,):
            return history.find(TaskId(task))
        case "key", (namespace, key):
            return history.find_key(namespace, key)
        case "unique_key", (namespace, handler, key):
            return history.find_unique_key((namespace, handler, key))
        case "record", (name,):
            return history.find_record(name)
        case "record_at", ():
            return history.find_record_at(query.end_seq)
    return None


class HistoryLookups:
    """Runs searches, and answers the queries of temporary peers."""

    def __init__(self, replica: HistoryHost, is_complete: Callable[[], bool]) -> None:
        self._replica = replica
        self._is_complete = is_complete
        history = replica.ports.history
        self._remote = history if isinstance(history, RemoteHistory) else None
        self._numbers = count()

    def search(
        self, function: Callable[[], T], deadline: float, then: Callable[[T], object], time_out: Callable[[], object]
    ) -> None:
        """Pass the result of a search to `then` before any further entry is applied, or call `time_out`.

        On a permanent peer, this happens at once.
        """
        if self._remote is None:
            then(function())
        else:
            self._run(self._remote, _Search(function, deadline, then, time_out))

    def _run(self, history: RemoteHistory, search: _Search) -> None:
        # A purge or a retry may have deleted a row since it was fetched. Its query is then made again.
        is_purged = self._replica.machine.is_purged
        search.rows = {query: row for query, row in search.rows.items() if row is None or not is_purged(row.end_seq)}
        history.running = search
        try:
            result = search.function()
        finally:
            history.running = None
        if search.unanswered:
            search.send_at = -inf
            history.searches.append(search)
            self._replica.ticker.request_tick()
        else:
            search.then(result)

    def on_snapshot_installed(self) -> None:
        """Discard the fetched rows, because the skipped entries may have added newer ones."""
        for search in () if self._remote is None else self._remote.searches:
            search.rows.clear()
            search.unanswered.clear()
            search.number = -1

    def step(self, now: float) -> None:
        history = self._remote
        if history is None:
            return
        for search in list(history.searches):
            if not search.unanswered and self._replica.machine.index >= search.index:
                history.searches.remove(search)
                self._run(history, search)
            elif now >= search.deadline:
                history.searches.remove(search)
                search.time_out()
            elif search.unanswered and now >= search.send_at:
                self._send(search, now)
        if history.searches:
            self._replica.ticker.request_tick()  # Any entry may be the one that a search is waiting for.

    def _send(self, search: _Search, now: float) -> None:
        replica = self._replica
        # The leader comes first, because the others apply entries late unless their own clients are waiting.
        sources = sorted(replica.raft.connected_peers(), key=lambda peer: peer != replica.raft.leader)
        search.failures += search.number >= 0
        search.number = next(self._numbers)
        request = LookupRequest(search.number, replica.machine.index, list(islice(search.unanswered, MAX_QUERIES)))
        is_sent = bool(sources) and replica.send(sources[search.failures % len(sources)], request)
        search.send_at = now + (REQUEST_RETRY_S if is_sent else POLL_S)

    def wake_at(self) -> float:
        if self._remote is None or not self._remote.searches:
            return inf
        return min([min(each.deadline, each.send_at if each.unanswered else inf) for each in self._remote.searches])

    def on_reply(self, _sender: PeerId, message: LookupReply) -> None:
        searches = () if self._remote is None else self._remote.searches
        search = next((each for each in searches if each.number == message.number), None)
        if search is None:
            return
        if not message.rows:
            search.send_at = self._replica.ports.clock.monotonic() + POLL_S
            return
        for query, data in zip(list(search.unanswered), message.rows, strict=False):
            del search.unanswered[query]
            if data:
                search.offer(query, decode_row(data))
        search.index = max(search.index, message.index)
        search.number = -1
        search.send_at = -inf

    def on_request(self, sender: PeerId, message: LookupRequest) -> None:
        """Answer as many queries as fit in one page, or none if this peer's history may lack a row."""
        replica = self._replica
        rows: list[bytes] = []
        size_bytes = 0
        if self._remote is None and replica.machine.index >= message.index and self._is_complete():
            for query in message.queries:
                row = _answer(replica.ports.history, query)
                rows.append(b"" if row is None else pack(row))
                size_bytes += len(rows[-1])
                if size_bytes >= replica.settings.history_page_bytes:
                    break
        if not self._is_complete():  # A query has found damage, and may have missed its row.
            rows = []
        replica.raft.expedite(sender)  # The sender must apply the log up to the index in the reply.
        replica.send(sender, LookupReply(message.number, replica.machine.index, rows))
