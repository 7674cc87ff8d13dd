"""Tests for fetching missing rows of the task history from other peers."""

from types import SimpleNamespace
from typing import cast

import msgspec

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.records.core import Tombstone
from quorate.consensus.fsm.records.history import HistoryBlock, HistoryShare
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS
from quorate.consensus.protocol.levels import canonical
from quorate.consensus.protocol.members import initial_config
from quorate.consensus.protocol.messages import HistoryReply, HistoryRequest, Message
from quorate.consensus.protocol.ports import PeerId, Ports
from quorate.consensus.raft import Raft
from quorate.consensus.replica.history import HistoryBackfill
from quorate.consensus.replica.reactor import Reactor
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker
from quorate.netsim.world.history import SimHistory
from quorate.scheduling.model.history import RetentionFloor
from quorate.scheduling.model.task import State, Task, TaskId


class _Ports:
    def __init__(self) -> None:
        self.history = SimHistory(lambda *_later: None)
        self.failpoints = NO_FAILPOINTS
        self.clock = SimpleNamespace(monotonic=lambda: 0.0)


class _State:
    def __init__(self, ends: int, tombstones: list[int]) -> None:
        self.index = 0
        self.end_seq = ends
        self.history_shares = {(False, "n"): HistoryShare(False, "n", [HistoryBlock(3, ends, 0, 0)])}
        self.tasks: dict[TaskId, Task] = {}
        self.tombstones: dict[TaskId, Tombstone] = {TaskId(f"t{end}"): tombstone(row(end)) for end in tombstones}

    def list_recent_rows(self) -> list[Task | None]:
        return [each.record for each in self.tombstones.values()]

    def history_floor(self, _age: int = 0) -> RetentionFloor:
        return RetentionFloor(-1, -1)

    def purged_spans(self) -> list[tuple[int, int]]:
        return []

    def is_purged(self, _end_seq: int) -> bool:
        return False


class _Raft:
    leader = "b"
    config = initial_config({"a": "disk of a", "b": "disk of b", "c": "disk of c"})

    def connected_peers(self) -> list[PeerId]:
        return ["b"]


class FakeReplica:
    """A replica stub that records the messages it sends."""

    def __init__(self, *, ends: int, rows: int, tombstones: list[int]) -> None:
        self.ticker = Ticker()
        self.settings = PeerSettings(me="a", voters=("a", "b", "c"), cluster="t")
        self.ports = cast(Ports, _Ports())
        self.machine = cast(StateMachine, _State(ends, tombstones))
        self.raft = cast(Raft, _Raft())
        self.reactor = Reactor(10, 1 << 20)
        self.sent: list[Message] = []
        self.ports.history.append(1, [row(end) for end in range(1, rows + 1)])
        self.backfill = HistoryBackfill(self)

    def send(self, _to: PeerId, message: Message) -> bool:
        self.sent.append(message)
        return True


def row(end: int) -> Task:
    return Task(
        TaskId(f"t{end}"), end, "h", b"{}", "n", "q", 0, "", b"", 0, 0, 0, (), False, None, None, "", "", 1,
        State.SUCCEEDED, end_seq=end, result=b"1",
    )  # fmt: skip


def test_peer_requests_missing_task_history_from_others_if_it_cannot_rebuild_it_locally() -> None:
    replica = FakeReplica(ends=20, rows=10, tombstones=[11, 18, 19, 20])
    assert not replica.backfill.complete
    replica.backfill.step(0.0)
    assert replica.sent == [HistoryRequest(11, 20)]


def test_peer_rebuilds_missing_task_history_locally_if_the_tasks_are_still_in_memory() -> None:
    replica = FakeReplica(ends=13, rows=10, tombstones=[11, 12, 13])
    assert replica.backfill.complete
    assert replica.ports.history.last_end() == 13


def test_lagging_peer_reports_only_the_range_of_history_rows_that_it_has() -> None:
    """A reply to a request for task history states which range of rows it covers.

    If a lagging peer overstated that range, the requester would treat the absent rows as deleted and stop asking for
    them.
    """
    lagging = FakeReplica(ends=15, rows=15, tombstones=[])
    lagging.backfill.on_request("b", HistoryRequest(10, 20))
    reply = lagging.sent[0]
    assert isinstance(reply, HistoryReply)
    assert reply.upto_end == 15
    assert [msgspec.msgpack.decode(data, type=Task).end_seq for data in reply.rows] == [11, 12, 13, 14, 15]
    lagging.backfill.on_request("b", HistoryRequest(15, 20))
    assert lagging.sent[1:] == []


def test_page_whose_rows_all_await_deletion_does_not_end_the_transfer() -> None:
    sender = FakeReplica(ends=20, rows=20, tombstones=[])
    sender.settings = msgspec.structs.replace(sender.settings, history_page_bytes=500)
    history = cast(SimHistory, sender.ports.history)
    history._flush(0)
    history.purge([(1, 10)])
    receiver = FakeReplica(ends=20, rows=0, tombstones=[])
    while not receiver.backfill.complete:
        receiver.backfill.step(0.0)
        sender.backfill.on_request("b", cast(HistoryRequest, receiver.sent[-1]))
        receiver.backfill.on_reply("b", cast(HistoryReply, sender.sent[-1]))
    assert sender.sent[0] == HistoryReply([], 0, 3)
    assert receiver.ports.history.read_page(0, 20, 1 << 20).rows == [row(end) for end in range(11, 21)]


def test_page_that_would_leave_a_gap_is_ignored() -> None:
    replica = FakeReplica(ends=20, rows=10, tombstones=[])
    replica.backfill.on_reply("b", HistoryReply([canonical(row(20))], 19, 20))
    replica.backfill.step(0.0)
    assert replica.sent == [HistoryRequest(10, 20)]


def test_history_row_fetched_from_peer_wakes_request_waiting_for_that_task() -> None:
    replica = FakeReplica(ends=20, rows=10, tombstones=[])
    woken: list[Task | None] = []
    replica.reactor.wait(TaskId("t15"), woken.append)
    rows = [msgspec.msgpack.encode(row(end)) for end in range(11, 21)]
    replica.backfill.on_reply("b", HistoryReply(rows, 10, 20))
    assert [task and task.id for task in woken] == ["t15"]
    assert replica.backfill.complete


def test_peer_that_has_not_applied_the_index_of_a_fetched_history_still_serves_it() -> None:
    replica = FakeReplica(ends=11, rows=10, tombstones=[])
    page = HistoryReply([canonical(row(11))], 10, 11, index=7)
    replica.backfill.on_reply("b", page)
    replica.backfill.step(0.0)
    assert not replica.backfill.complete
    replica.backfill.on_request("c", HistoryRequest(10, 11))
    assert replica.sent == [page]


def test_backfill_pauses_while_too_many_bytes_are_unwritten() -> None:
    replica = FakeReplica(ends=20, rows=10, tombstones=[])
    large = msgspec.structs.replace(row(11), result=bytes(replica.settings.history_backlog_bytes))
    replica.backfill.on_reply("b", HistoryReply([msgspec.msgpack.encode(large)], 10, 11))
    replica.backfill.step(0.0)
    assert replica.sent == []
    assert replica.backfill.wake_at() < 1.0


def test_rows_that_no_peer_has_count_as_lost_on_every_peer_unless_they_have_expired() -> None:
    first = FakeReplica(ends=20, rows=0, tombstones=[19, 20])
    for peer in "bc":
        first.backfill.on_reply(peer, HistoryReply([], 0, 0))
    assert (first.backfill.complete, first.backfill.lost_rows) == (True, 16)
    second = FakeReplica(ends=20, rows=10, tombstones=[])
    first.backfill.on_request("b", HistoryRequest(10, 20))
    second.backfill.on_reply("b", cast(HistoryReply, first.sent[-1]))
    assert (second.backfill.complete, second.backfill.lost_rows) == (True, 8)


def tombstone(task: Task) -> Tombstone:
    return Tombstone(
        task.id, task.seq, "", "", b"", task.state, task.result, task.end_seq, task.end_seq, 0, 0, canonical(task)
    )
