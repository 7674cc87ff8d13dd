"""Tests that messages reach PySyncObj, and for the guards that `docs/concepts/raft.md` lists."""

import sys
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import FrameType

import pytest

from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.messages import AppendEntries, PreVote, PreVoteReply, RequestVoteReply
from quorate.consensus.raft import RaftSettings
from quorate.consensus.raft.core.log import REGULAR
from quorate.consensus.raft.core.pysyncobj_adapter import UnauditedEngineError, audited_code
from tests.consensus.raft.lab import SMALL, LabCluster
from tests.consensus.raft.scripted import connect, leader, reply
from tests.consensus.raft.solo import SoloRaft
from tests.consensus.raft.test_leader import make_leader


def sent_indexes(solo: SoloRaft, to: str) -> list[int]:
    return [index for message in solo.all(AppendEntries, to) for _, index, _ in message.entries]


def leader_whose_follower_lost_its_disk() -> SoloRaft:
    """Return a leader whose follower b has reconnected with a disk that the configuration does not name."""
    solo = make_leader()
    connect(solo, "b", disk="new disk")
    solo.settle()
    return solo


def test_pysyncobj_sends_and_receives_every_vote_and_append() -> None:
    received: set[str] = set()
    senders: set[str] = set()

    def record(frame: FrameType, event: str, _argument: object) -> None:
        if event != "call":
            return
        if frame.f_code.co_qualname == "SyncObj.__onMessageReceived":
            received.add(frame.f_locals["message"]["type"])
        elif frame.f_code.co_qualname == "Engine._on_send" and frame.f_back is not None:
            senders.add(frame.f_back.f_code.co_qualname.removeprefix("SyncObj."))

    world = LabCluster(1).start()
    previous = sys.getprofile()
    sys.setprofile(record)
    try:
        world.wait_for_leader()
    finally:
        sys.setprofile(previous)
    assert received == {"request_vote", "response_vote", "append_entries", "next_node_idx"}
    assert senders == {"_onTick", "__onMessageReceived", "__sendAppendEntries", "__sendNextNodeIdx"}


def test_append_from_second_leader_in_one_term_is_ignored() -> None:
    solo = SoloRaft().bootstrapped()
    solo.append("b", 1, (1, 0), [b"first"])
    solo.append("c", 1, (2, 1), [b"second"])
    assert (solo.raft.leader, solo.raft.last_index, solo.raft.counters.two_leaders) == ("b", 2, 1)


def test_acknowledgement_does_not_make_leader_resend_entries_in_flight() -> None:
    solo = make_leader()
    first = solo.raft.last_index + 1
    for _ in range(3):
        assert solo.raft.propose(b"x")
        solo.settle()
    solo.acknowledge("b", first)
    solo.settle()
    assert sent_indexes(solo, "b") == [first, first + 1, first + 2]


def test_follower_with_full_window_gets_heartbeats_and_later_every_entry_once() -> None:
    solo = make_leader()
    first = solo.raft.last_index + 1
    for _ in range(SMALL.inflight_messages + 3):
        assert solo.raft.propose(b"x")
        solo.settle()
    solo.now += SMALL.heartbeat_s
    solo.step()
    heartbeat = solo.all(AppendEntries, "b")[-1]
    assert (heartbeat.prev_index, heartbeat.entries) == (first + SMALL.inflight_messages - 1, [])
    solo.acknowledge("b", heartbeat.prev_index)
    solo.step()
    assert sent_indexes(solo, "b") == list(range(first, solo.raft.last_index + 1))


def test_entry_larger_than_a_batch_is_sent_whole() -> None:
    solo = make_leader()
    entry = b"x" * SMALL.append_bytes * 3
    assert solo.raft.propose(entry)
    solo.step()
    assert [message.entries[0][0] for message in solo.all(AppendEntries, "b")] == [REGULAR + entry]


def test_entry_of_earlier_term_commits_only_once_leader_has_flushed_an_entry_of_its_term() -> None:
    """Until then, only one of three disks has the new term's entry (figure 8 of the Raft paper)."""
    solo = SoloRaft().bootstrapped()
    solo.append("b", 1, (1, 0), [b"earlier"])
    solo.settle()
    solo.now += 5.0
    solo.step()
    term = solo.take(PreVote)[-1].term
    solo.deliver("c", PreVoteReply(term, granted=True, term=1))
    solo.settle()
    solo.deliver("c", RequestVoteReply(term, granted=True))
    solo.step()
    solo.acknowledge("c", 3)
    solo.step()
    assert (solo.raft.flushed_index, solo.raft.commit_index) == (2, 1)
    solo.settle()
    assert solo.raft.commit_index == 3


def test_only_voter_does_not_announce_commit_of_unflushed_entry() -> None:
    solo = SoloRaft(peers=1)
    assert isinstance(solo.raft.change(ConfChange("b", "nonvoter", "b:1")), int)
    connect(solo, "b")
    solo.settle()
    assert solo.raft.propose(b"x")
    solo.now += SMALL.heartbeat_s
    solo.step()
    assert solo.all(AppendEntries, "b")[-1].commit == solo.raft.flushed_index < solo.raft.last_index


def test_only_voter_leads_its_followers_once_its_vote_is_flushed_however_long_that_takes() -> None:
    solo = SoloRaft(peers=1)
    assert isinstance(solo.raft.change(ConfChange("b", "nonvoter", "b:1")), int)
    solo.settle()
    solo = SoloRaft(peers=1, disk=solo.disk)
    connect(solo, "b")
    term = solo.raft.term
    solo.deliver("b", RequestVoteReply(term + 1, granted=False))
    solo.settle()
    for _ in range(2):
        solo.now += SMALL.election_max_s
        solo.step()
    assert (solo.raft.role, solo.raft.term) == ("candidate", term + 2)
    solo.settle()
    assert (solo.raft.role, solo.raft.term) == ("leader", term + 2)


def test_acknowledgement_from_voter_with_replaced_disk_does_not_commit() -> None:
    solo = leader_whose_follower_lost_its_disk()
    committed = solo.raft.commit_index
    assert solo.raft.propose(b"x")
    solo.settle()
    solo.acknowledge("b", solo.raft.last_index)
    solo.settle()
    assert solo.raft.match_index("b") == solo.raft.last_index
    assert solo.raft.commit_index == committed


def test_replies_from_voter_with_replaced_disk_do_not_keep_leader_in_office() -> None:
    solo = leader_whose_follower_lost_its_disk()
    until = solo.now + SMALL.election_max_s + SMALL.heartbeat_s
    while solo.now < until:
        solo.acknowledge("b", solo.raft.last_index)
        solo.now += SMALL.heartbeat_s
        solo.step()
    assert not solo.raft.leading


def test_leader_that_removes_itself_does_not_count_itself_in_check_quorum() -> None:
    solo = leader()
    solo.now += SMALL.election_max_s * 0.75
    reply(solo, "b")
    assert isinstance(solo.raft.change(ConfChange("a", None)), int)
    solo.now += SMALL.election_max_s * 0.5
    solo.step()
    assert not solo.raft.leading, "the remaining voters are b and c, and c has not replied in time"


def test_only_the_audited_pysyncobj_source_is_compiled(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    compile_uncached = audited_code.__wrapped__
    assert "SyncObj" in compile_uncached().co_names
    modified = tmp_path / "syncobj.py"
    modified.write_text("modified = True")
    for spec, message in (
        (None, "not installed"),
        (ModuleSpec("syncobj", None), "not installed"),
        (ModuleSpec("syncobj", None, origin=str(modified)), "has SHA-256"),
    ):
        monkeypatch.setattr("importlib.util.find_spec", {"pysyncobj.syncobj": spec}.get)
        with pytest.raises(UnauditedEngineError, match=message):
            compile_uncached()


def test_election_timeout_depends_only_on_the_peers_entropy() -> None:
    assert SoloRaft().raft.election_at == SoloRaft().raft.election_at


@pytest.mark.parametrize("heartbeat_s", [0.01, 1.0])
def test_engine_accepts_timers_far_from_pysyncobjs_defaults(heartbeat_s: float) -> None:
    settings = RaftSettings(
        heartbeat_ms=(ms := round(heartbeat_s * 1000)), election_min_ms=4 * ms, election_max_ms=5 * ms
    )
    solo = SoloRaft(settings=settings)
    assert solo.raft.election_at - solo.now == pytest.approx(4.5 * heartbeat_s, abs=0.51 * heartbeat_s)
