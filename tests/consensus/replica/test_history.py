"""A peer's history is complete only when every row is there: nobody answers for rows that he has not got himself."""

from typing import cast

import msgspec

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.records.core import Tombstone
from quorate.consensus.fsm.tasks.transitions import tombstone_of
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS
from quorate.consensus.protocol.members import initial_config
from quorate.consensus.protocol.messages import HistoryReply, HistoryRequest, Message
from quorate.consensus.protocol.ports import PeerId, Ports
from quorate.consensus.raft import Raft
from quorate.consensus.replica.history import HistoryBackfill
from quorate.consensus.replica.reactor import Reactor
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker
from quorate.netsim.world.history import SimHistory
from quorate.scheduling.model.task import State, Task, TaskId


class _Ports:
    def __init__(self) -> None:
        self.history = SimHistory(lambda _delay_s, _call: None)
        self.points = NO_FAILPOINTS


class _State:
    def __init__(self, ends: int, stubs: list[int]) -> None:
        self.end_seq = ends
        self.ended: dict[TaskId, Tombstone] = {TaskId(f"t{end}"): tombstone_of(row(end), end, 0) for end in stubs}

    def forgotten_spans(self) -> list[tuple[int, int]]:
        return []

    def is_forgotten(self, _end_seq: int) -> bool:
        return False


class _Raft:
    leader = "b"
    config = initial_config({"a": "disk of a", "b": "disk of b", "c": "disk of c"})

    def connected_peers(self) -> list[PeerId]:
        return ["b"]


class FakeReplica:
    """What a gap needs of its peer, and what it sent."""

    def __init__(self, *, ends: int, rows: int, stubs: list[int]) -> None:
        self.ticker = Ticker()
        self.settings = PeerSettings(me="a", voters=("a", "b", "c"), cluster="t")
        self.ports = cast(Ports, _Ports())
        self.machine = cast(StateMachine, _State(ends, stubs))
        self.raft = cast(Raft, _Raft())
        self.reactor = Reactor(10)
        self.sent: list[Message] = []
        self.ports.history.fill([row(end) for end in range(1, rows + 1)])
        self.gap = HistoryBackfill(self)

    def find(self, task: TaskId) -> Task | None:
        return self.ports.history.find(task)

    def now(self) -> float:
        return 0.0

    def send(self, _to: PeerId, message: Message) -> bool:
        self.sent.append(message)
        return True


def row(end: int) -> Task:
    return Task(
        TaskId(f"t{end}"), end, "h", b"{}", "n", "q", 0, "", b"", 0, 0, 0, (), False, None, None, "", "", 1,
        State.SUCCEEDED, end_seq=end, result=b"1",
    )  # fmt: skip


def test_stubs_fill_only_what_follows_without_a_hole() -> None:
    """A stub that its dependants kept says nothing of the ends after it: those are asked for."""
    member = FakeReplica(ends=20, rows=10, stubs=[11, 18, 19, 20])
    assert not member.gap.complete
    member.gap.step(0.0)
    assert member.sent == [HistoryRequest(11, 20)]


def test_stubs_that_follow_what_is_here_close_the_gap() -> None:
    """After a restart the state itself still has what was not yet on the disk."""
    member = FakeReplica(ends=13, rows=10, stubs=[11, 12, 13])
    assert member.gap.complete
    assert member.ports.history.last_end() == 13


def test_a_peer_that_lags_answers_only_for_what_it_has_seen_end() -> None:
    """Otherwise the asker would take rows that are still to come there for rows that were pruned."""
    lagging = FakeReplica(ends=15, rows=15, stubs=[])
    lagging.gap.on_request("b", HistoryRequest(10, 20))
    told = lagging.sent[0]
    assert isinstance(told, HistoryReply)
    assert told.upto_end == 15
    assert [msgspec.msgpack.decode(data, type=Task).end_seq for data in told.rows] == [11, 12, 13, 14, 15]
    lagging.gap.on_request("b", HistoryRequest(15, 20))
    assert lagging.sent[1:] == []


def test_who_waits_for_a_task_whose_end_came_with_the_gap_is_told() -> None:
    """Neither an event nor a stub spoke of it here: its row is the only word."""
    member = FakeReplica(ends=20, rows=10, stubs=[])
    woken: list[Task] = []
    member.reactor.wait(TaskId("t15"), woken.append)
    rows = [msgspec.msgpack.encode(row(end)) for end in range(11, 21)]
    member.gap.on_reply("b", HistoryReply(rows, 20))
    assert [task.id for task in woken] == ["t15"]
    assert member.gap.complete
