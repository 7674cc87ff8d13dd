"""Defects of PySyncObj 0.3.17 in applying entries. Each is reproduced and then shown to be fixed in Quorate.

A comment in each test gives the ID of its defect in the table in `consensus/DESIGN.md`.
"""

import pytest

from quorate.consensus.protocol.messages import AppendEntries, ReadIndexReply, ReadIndexRequest
from tests.consensus.raft.solo import SoloRaft
from tests.consensus.raft.stock import StockPeer


def test_pysyncobj_accepts_reply_to_request_sent_before_restart() -> None:
    # See defect S6 in consensus/DESIGN.md.
    before = StockPeer()
    before.append("b", term=1, previous=(1, 0), items=[])
    before.sync.put("A")
    before.tick()
    (request,) = before.sent("apply_command")

    after = StockPeer()  # the same peer after kill -9
    after.append("b", term=1, previous=(1, 0), items=[])
    answers: list[int] = []
    after.sync.put("B", callback=lambda _result, error: answers.append(error))
    after.tick()  # Command B is forwarded to the leader but never arrives.
    after.deliver("b", type="apply_command_response", request_id=1, log_idx=2, log_term=1)
    after.append("b", term=1, previous=(1, 0), items=["A"], commit=2)
    after.tick()
    assert request["type"] == "apply_command"
    assert after.sync.items == ["A"]
    assert answers == [0], "B was reported as successful but never applied"


def test_quorate_ignores_reply_to_request_sent_before_restart() -> None:
    # See defect S6 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    ours.append("b", 1, (1, 0), [])
    ours.settle()
    assert not ours.raft.propose(b"B"), "a follower must reject proposals"
    assert ours.raft.last_index == 1
    earlier = SoloRaft().bootstrapped()
    earlier.append("b", 1, (1, 0), [])
    earlier.settle()
    earlier.raft.read_index(lambda _index: None)
    earlier.settle()
    (old_request,) = earlier.take(ReadIndexRequest)

    restarted = SoloRaft(disk=earlier.disk).reconnected()
    restarted.append("b", 1, (1, 0), [])
    restarted.settle()
    answers: list[int | None] = []
    restarted.raft.read_index(answers.append)
    restarted.settle()
    (request,) = restarted.take(ReadIndexRequest)
    assert request.request != old_request.request
    restarted.deliver("b", ReadIndexReply(old_request.request, 1))
    assert answers == []
    restarted.deliver("b", ReadIndexReply(request.request, 1))
    assert answers == [1]


def test_pysyncobj_reapplies_failing_command_forever() -> None:
    # See defect S9 in consensus/DESIGN.md.
    stock = StockPeer(peers=1)
    stock.tick(5.0)
    stock.sync.fail()
    stock.sync.put("after it")
    stock.tick()
    for _ in range(5):
        with pytest.raises(ValueError, match="poison"):
            stock.tick()
    assert stock.sync.items == ["half of it"] * 5


def test_quorate_peer_stops_instead_of_reapplying_log_entry_that_raised() -> None:
    # See defect S9 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    ours.poison = b"bad"
    ours.append("b", 1, (1, 0), [b"good", b"bad", b"after it"], commit=4)
    with pytest.raises(ValueError, match="poison"):
        ours.settle()
    for _ in range(3):
        with pytest.raises(RuntimeError, match="entry 3 could not be applied"):
            ours.step()
    assert ours.applied == [b"good", b"bad"]


def test_pysyncobj_applies_log_entry_twice_when_callback_raises() -> None:
    # See defect S10 in consensus/DESIGN.md.
    def broken(_result: object, _error: object) -> None:
        raise RuntimeError("the caller has gone")

    stock = StockPeer(peers=1)
    stock.tick(5.0)
    stock.sync.put("once", callback=broken)
    stock.tick()
    with pytest.raises(RuntimeError, match="gone"):
        stock.tick()
    stock.tick()
    assert stock.sync.items == ["once", "once"]


def test_quorate_applies_log_entry_once_when_callback_raises() -> None:
    # See defect S10 in consensus/DESIGN.md.
    def broken(_index: int | None) -> None:
        raise RuntimeError("the caller has gone")

    ours = SoloRaft(peers=1)
    ours.settle()
    assert ours.raft.propose(b"once")
    ours.settle()
    ours.raft.read_index(broken)
    with pytest.raises(RuntimeError, match="gone"):
        ours.settle()
    ours.settle()
    assert ours.raft.propose(b"twice")
    ours.settle()
    assert ours.applied == [b"once", b"twice"]


def test_pysyncobj_applies_entries_twice_if_they_follow_an_unknown_code_version() -> None:
    # See defect S11 in consensus/DESIGN.md.
    stock = StockPeer()
    version = b"\x03" + stock.module.pickle.dumps(99)
    entries = [(version, 2, 1), (stock.command("x"), 3, 1)]
    message = {"term": 1, "commit_index": 3, "entries": entries, "prevLogIdx": 1, "prevLogTerm": 0}
    stock.deliver("b", type="append_entries", **message)
    stock.tick()
    stock.tick()
    assert stock.sync.items == ["x", "x"]


def test_quorate_halts_before_pysyncobj_code_version_entries() -> None:
    # See defect S11 in consensus/DESIGN.md.
    ours = SoloRaft().bootstrapped()
    entries = [(b"\x00x", 2, 1), (b"\x03anything", 3, 1), (b"\x00y", 4, 1)]
    ours.deliver("b", AppendEntries(1, 1, 0, 4, 0, 0, entries))
    ours.settle()
    assert ours.applied == [b"x"]
    assert ours.raft.applied_index == 2


def test_pysyncobj_raises_during_burst_of_commands_although_command_was_queued() -> None:
    # See defect L4 in consensus/DESIGN.md.
    stock = StockPeer(appendEntriesUseBatch=False)
    queue = stock.private("commandsQueue")._FastQueue__queue

    def put_many() -> None:
        for _ in range(70_000):
            stock.sync.put(len(queue))

    with pytest.raises(BlockingIOError):
        put_many()
    last = stock.module.pickle.loads(queue[-1][0][1:])
    assert last[1] == (len(queue) - 1,), "the rejected command was queued anyway"


@pytest.mark.slow
def test_quorate_accepts_burst_of_proposals() -> None:
    # See defect L4 in consensus/DESIGN.md.
    ours = SoloRaft(peers=1)
    ours.settle()
    first = ours.raft.last_index
    for _ in range(70_000):
        assert ours.raft.propose(b"")
    assert ours.raft.last_index == first + 70_000
