"""Tests for detecting a reverted data directory, and a fork of the log that such a directory has caused."""

import copy
from typing import Any
from zlib import crc32

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.members import RaftMember, generation_of, next_disk_id
from quorate.consensus.protocol.messages import (
    MAX_ANCHORS,
    AppendEntries,
    DiskMark,
    EntryId,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
)
from quorate.consensus.raft.core.identity import MAX_RUNS
from quorate.consensus.raft.core.log import REGULAR
from tests.consensus.raft.lab import SMALL
from tests.consensus.raft.scripted import append_config, connect, follower, hello, leader, reply, restart
from tests.consensus.raft.solo import SoloRaft

FORKED = EntryId(3, 2)
"""A committed entry that conflicts with the log of `committed_follower`."""
QUARANTINED = "a is quarantined, because other peers contradict its committed log entries"
REVERTED = "the data directory of a was reverted to an earlier copy; a will reconnect with a new disk ID"
SAVING = "a is storing its new disk ID"
FAR = 1 << 40
"""A WAL position or an incarnation that no peer in these tests reaches."""


def committed_follower(peers: int = 3) -> SoloRaft:
    """Return a follower whose log ends at index 4 in term 1, and is committed up to index 3."""
    return follower(peers, entries=3, commit=3)


def greet(solo: SoloRaft, peer: str, **changes: Any) -> str | None:
    """Deliver a handshake with the given fields, and return the reason for which it is rejected."""
    return solo.raft.on_hello(replace(hello(solo, peer), **changes))


def entry_id(index: int, term: int = 1) -> EntryId:
    return EntryId(index, term, crc32(REGULAR + b"%d" % index))


# --- forks


@pytest.mark.parametrize("is_anchor", [False, True])
@pytest.mark.parametrize(
    ("entry", "conflicts"),
    [
        (entry_id(3), False),
        (EntryId(3, 1), False),
        (entry_id(3, term=2), True),
        (entry_id(2, term=2), True),
        (EntryId(3, 1, checksum=1), True),
        (entry_id(4, term=2), False),
        (entry_id(9, term=2), False),
    ],
)
def test_handshake_is_rejected_only_if_it_conflicts_with_a_committed_entry(
    entry: EntryId, conflicts: bool, is_anchor: bool
) -> None:
    solo = committed_follower()
    claim = {"committed": EntryId(20, 2), "anchors": (entry,)} if is_anchor else {"committed": entry}
    assert greet(solo, "c", incarnation=7, **claim) == (
        "c and a have committed different log entries, because a data directory was reverted to an earlier copy; "
        "see `quorate docs operations/restarts`"
        if conflicts
        else None
    )
    assert solo.raft.hello().compared == {"b": (1, False), "c": (7, conflicts)}
    assert solo.raft.hello().committed == entry_id(3)


@pytest.mark.parametrize(
    ("item", "address", "conflicts"), [(b"2", "d:1", False), (b"x", "d:1", True), (b"2", "d:2", True)]
)
def test_checksum_covers_all_entries_back_to_the_last_regular_one(item: bytes, address: str, conflicts: bool) -> None:
    solo, other = follower(entries=1), follower()
    append_config(solo, commit=True, d=RaftMember("", "nonvoter", "d:1"))
    other.append("b", 1, (1, 0), [item])
    append_config(other, commit=True, d=RaftMember("", "nonvoter", address))
    assert (greet(solo, "c", committed=other.raft.hello().committed) is not None) == conflicts


@pytest.mark.parametrize(("age", "conflicts", "is_rejected"), [(0, True, True), (0, False, False), (1, True, False)])
def test_peer_accepts_report_of_a_fork_only_about_its_current_process(
    age: int, conflicts: bool, is_rejected: bool
) -> None:
    solo = committed_follower()
    compared = {"a": (solo.raft.hello().incarnation - age, conflicts)}
    assert (greet(solo, "c", compared=compared) is not None) == is_rejected
    assert solo.raft.hello().compared["c"] == (1, False)


@pytest.mark.parametrize(("peers", "opponents"), [(2, "b"), (3, "bc"), (4, "bc"), (5, "bcd")])
def test_peer_is_contradicted_once_its_side_of_the_fork_has_no_quorum(peers: int, opponents: str) -> None:
    solo = committed_follower(peers)
    reasons: list[str] = []
    solo.raft.forks.on_contradicted = lambda: reasons.append(solo.raft.forks.contradiction)
    for peer in opponents[:-1] * 2:
        assert greet(solo, peer, committed=FORKED) not in (None, QUARANTINED)
    assert greet(solo, opponents[-1], committed=FORKED) == QUARANTINED
    assert greet(solo, opponents[-1], committed=FORKED) == QUARANTINED
    assert reasons == [
        f"log entries that this peer has committed, up to index 3, are contradicted by {', '.join(opponents)}, "
        "probably because a data directory was reverted to an earlier copy; this peer may have the only copy of "
        "acknowledged writes, so keep its data directory"
    ]


def test_nonvoters_and_repaired_voters_do_not_contradict_a_peer() -> None:
    solo = committed_follower()
    append_config(solo, commit=True, d=RaftMember("", "nonvoter"))
    assert greet(solo, "b", committed=FORKED)
    assert greet(solo, "b") is None
    assert greet(solo, "c", committed=FORKED)
    assert greet(solo, "d", committed=FORKED)
    assert not solo.raft.forks.contradiction


def test_peer_contradicted_by_its_leader_keeps_its_log_and_makes_no_claims_after_restart() -> None:
    solo = committed_follower()
    solo.append("c", 2, (2, 1), [b"other"])
    solo.settle()
    solo = SoloRaft(3, solo.disk)
    assert "contradicted by the leader, c," in solo.raft.forks.contradiction
    assert solo.raft.log.identify(4) == entry_id(4)
    assert greet(solo, "b") == QUARANTINED
    own = solo.raft.hello()
    assert (own.committed, own.marks, own.compared) == (EntryId(), {}, {})


@pytest.mark.parametrize("peers", [3, 4, 5])
@pytest.mark.parametrize(
    ("last_index", "last_term", "granted"), [(5, 2, False), (9, 1, False), (6, 2, True), (5, 3, True)]
)
def test_candidate_gets_no_vote_if_it_lacks_an_entry_that_a_voter_has_committed(
    peers: int, last_index: int, last_term: int, granted: bool
) -> None:
    solo = committed_follower(peers)
    assert greet(solo, solo.voters[-1], committed=EntryId(6, 2)) is None
    solo.now += SMALL.election_min_s
    solo.deliver("b", PreVote(4, last_index, last_term))
    solo.deliver("b", RequestVote(4, last_index, last_term))
    solo.settle()
    assert solo.all(PreVoteReply)[-1].granted == solo.all(RequestVoteReply)[-1].granted == granted


@pytest.mark.parametrize(
    ("claims", "ahead"), [([EntryId(4, 1)], None), ([EntryId(5, 1)], "c"), ([EntryId(5, 1), FORKED], None)]
)
def test_peer_does_not_campaign_while_a_voter_on_its_side_is_ahead(claims: list[EntryId], ahead: str | None) -> None:
    solo = SoloRaft(3, committed_follower().disk)
    assert solo.raft.forks.voter_ahead is None
    connect(solo, "b")
    for claim in claims:
        greet(solo, "c", committed=claim)
    solo.now += 2 * SMALL.election_max_s
    solo.step()
    assert solo.raft.forks.voter_ahead == ahead
    assert bool(solo.all(PreVote)) == (ahead is None)


def compact(solo: SoloRaft) -> None:
    solo.raft.compaction.request_snapshot()
    solo.settle()
    assert solo.raft.compaction.newest[0] == solo.raft.commit_index


def append_term(solo: SoloRaft, entries: int, uncommitted: int = 0) -> None:
    """Append entries from the leader of the next term."""
    last, term = solo.raft.last_index, solo.raft.term + 1
    items = [b"%d" % (last + 1 + offset) for offset in range(entries)]
    solo.append("b", term, (last, solo.raft.log.last_term), items, last + entries - uncommitted)
    solo.settle()


@pytest.mark.parametrize(("uncommitted", "kept"), [(0, 4), (1, 4), (2, 3), (3, 2)])
def test_compaction_keeps_first_two_committed_entries_of_each_term_as_anchors(uncommitted: int, kept: int) -> None:
    solo = follower(entries=3, settings=replace(SMALL, keep_entries=0))
    append_term(solo, 3, uncommitted)
    compact(solo)
    assert restart(solo).raft.hello().anchors == (entry_id(2), entry_id(3), entry_id(5, 2), entry_id(6, 2))[:kept]


def test_fork_is_detected_at_the_last_compacted_entry() -> None:
    solo = follower(entries=3, commit=3, settings=replace(SMALL, keep_entries=0))
    compact(solo)
    assert greet(solo, "c", committed=entry_id(3)) is None
    assert greet(solo, "c", committed=FORKED)


def test_anchors_are_unique_and_limited_to_the_most_recent_terms() -> None:
    solo = follower(entries=1, settings=replace(SMALL, keep_entries=1))
    for _ in range(MAX_ANCHORS + 1):
        append_term(solo, 1)
        compact(solo)
    assert [anchor.index for anchor in solo.raft.hello().anchors] == list(range(4, MAX_ANCHORS + 4))


# --- the marks of other peers


def reconnect(solo: SoloRaft, peer: str, mark: DiskMark) -> None:
    solo.raft.disconnected(peer)
    assert greet(solo, peer, disk=mark.disk, incarnation=mark.incarnation, flushed=mark.flushed) is None
    solo.raft.connected(peer)


def stored_marks(solo: SoloRaft) -> dict[str, DiskMark]:
    """Return the marks that a copy of the data directory would send."""
    solo.settle()
    return SoloRaft(len(solo.voters), copy.deepcopy(solo.disk)).raft.hello().marks


@pytest.mark.parametrize(("peers", "marked"), [(2, "z"), (3, "bcz"), (4, "bcdz"), (5, "bcdez")])
def test_marks_of_voters_are_withheld_if_every_quorum_needs_them(peers: int, marked: str) -> None:
    solo = follower(peers)
    append_config(solo, commit=True, z=RaftMember("", "nonvoter"))
    connect(solo, "z")
    assert "".join(solo.raft.hello().marks) == marked


def test_removed_member_is_omitted_from_handshakes_and_its_mark_is_deleted() -> None:
    solo = follower(4)
    append_config(solo, commit=True, d=None)
    assert solo.raft.hello().marks.keys() == solo.raft.hello().compared.keys() == {"b", "c"}
    solo.now += 2 * SMALL.election_max_s
    solo.step()
    connect(solo, "c", incarnation=2)
    append_config(solo, commit=True, d=RaftMember("", "learner"))
    assert solo.raft.hello().marks.keys() == stored_marks(solo).keys() == {"b", "c"}


@pytest.mark.parametrize(
    ("mark", "is_stored"),
    [(DiskMark("disk of b", 1, 50), False), (DiskMark("disk of b", 2, 50), True), (DiskMark("new", 1, 50), True)],
)
def test_mark_is_replaced_on_connection_and_stored_only_for_a_new_process(mark: DiskMark, is_stored: bool) -> None:
    solo, old = follower(), DiskMark("disk of b", 1, 0)
    assert greet(solo, "b", disk=mark.disk, incarnation=mark.incarnation, flushed=mark.flushed) is None
    assert solo.raft.hello().marks["b"] == old
    solo.raft.connected("b")
    assert solo.raft.hello().marks["b"] == mark
    assert stored_marks(solo)["b"] == (mark if is_stored else old)


@pytest.mark.parametrize("is_leader", [False, True])
def test_mark_advances_in_memory_with_messages_from_the_connected_process(is_leader: bool) -> None:
    solo = leader() if is_leader else follower()

    def report(flushed: int) -> int:
        if is_leader:
            reply(solo, "b", flushed=flushed)
        else:
            solo.deliver("b", AppendEntries(1, 1, 0, 1, 0, 0, [], flushed=flushed))
        return solo.raft.hello().marks["b"].flushed

    assert [report(70), report(60)] == [70, 70]
    solo.raft.disconnected("b")
    assert report(80) == 70
    assert stored_marks(solo)["b"].flushed == 0
    reconnect(solo, "b", DiskMark("disk of b.5", 5, 20))
    assert [report(10), report(30)] == [20, 30]


def test_delayed_handshake_with_a_replaced_disk_id_is_rejected() -> None:
    solo = follower()
    connect(solo, "b", disk="disk of b.5")
    assert greet(solo, "b") == "b has replaced the disk ID disk of b with disk of b.5"


# --- this peer's own mark


def own_mark(solo: SoloRaft) -> DiskMark:
    own = solo.raft.hello()
    return DiskMark(own.disk, own.incarnation, own.flushed)


def show(solo: SoloRaft, mark: DiskMark) -> str | None:
    """Deliver a handshake from c with its mark of this peer, and return the reason for which it is rejected."""
    return greet(solo, "c", marks={"a": mark}, compared={"a": (solo.raft.hello().incarnation, False)})


@pytest.mark.parametrize("restarts", [0, 1, 2])
@pytest.mark.parametrize(("lost_bytes", "rejection"), [(-1, None), (0, None), (1, REVERTED)])
def test_peer_was_reverted_only_if_a_mark_lies_beyond_the_end_of_that_run(
    restarts: int, lost_bytes: int, rejection: str | None
) -> None:
    solo = committed_follower()
    mark = own_mark(solo)
    for _ in range(restarts):
        solo = restart(solo)
        append_term(solo, 1)
    assert show(solo, replace(mark, flushed=mark.flushed + lost_bytes)) == rejection
    assert (solo.raft.disk_id == mark.disk) == (rejection is None)


def test_restart_does_not_write_the_saved_commit_index_again() -> None:
    solo = restart(committed_follower())
    assert (solo.raft.commit_index, solo.raft.log.wal.written_bytes) == (3, 0)


def test_power_loss_during_a_flush_is_not_a_rollback() -> None:
    solo = committed_follower()
    solo.append("b", 1, (4, 1), [b"5"])
    solo.step()
    mark = own_mark(solo)
    assert show(restart(solo), mark) is None


@pytest.mark.parametrize(
    ("runs", "offset", "rejection"), [(MAX_RUNS - 1, -1, REVERTED), (MAX_RUNS, -1, None), (MAX_RUNS, 1, REVERTED)]
)
def test_unknown_process_proves_a_rollback_unless_it_precedes_a_full_history(
    runs: int, offset: int, rejection: str | None
) -> None:
    solo = follower()
    for _ in range(runs - 1):
        solo = SoloRaft(3, solo.disk)
    oldest = solo.raft.eligibility.identity.runs[0][0]
    assert show(solo, DiskMark(solo.raft.disk_id, oldest + offset, 0)) == rejection


@pytest.mark.parametrize("compared", [None, (0, True), (1, False)])
def test_reverted_peer_keeps_its_disk_id_until_the_sender_has_ruled_out_a_fork(
    compared: tuple[int, bool] | None,
) -> None:
    solo = committed_follower()
    mark = replace(own_mark(solo), flushed=FAR)
    results = {"a": (mark.incarnation - compared[0], compared[1])} if compared else {}
    assert greet(solo, "c", marks={"a": mark}, compared=results)
    assert (solo.raft.disk_id, solo.raft.rollback.witness) == (mark.disk, None)


@pytest.mark.parametrize("evidence", ["position", "incarnation", "generation"])
def test_reverted_leader_steps_down_and_accepts_no_handshake_until_its_new_disk_id_is_durable(evidence: str) -> None:
    solo = leader()
    raft, old = solo.raft, own_mark(solo)
    raft.advance_incarnation(FAR // 2, lambda: None)
    mark = {
        "position": replace(old, flushed=FAR),
        "incarnation": replace(old, incarnation=FAR),
        "generation": replace(old, disk=next_disk_id(old.disk, FAR)),
    }[evidence]
    incarnations: list[int] = []
    raft.rollback.on_reverted = incarnations.append
    assert show(solo, mark) == REVERTED
    assert (raft.leading, raft.is_voter("a"), raft.rollback.witness) == (False, False, "c")
    assert raft.contacts.take_disconnects() == {"b", "c"}
    assert (show(solo, mark), greet(solo, "b"), incarnations) == (SAVING, SAVING, [])
    solo.settle()
    assert (show(solo, mark), greet(solo, "b")) == (None, None)
    (incarnation,) = incarnations
    assert incarnation > (FAR // 2 if evidence == "position" else FAR)
    restarted = restart(solo)
    assert restarted.raft.disk_id == next_disk_id(old.disk, incarnation)
    assert restarted.raft.hello().incarnation > incarnation


def test_reverted_voter_does_not_campaign_or_count_until_its_new_disk_id_is_promoted() -> None:
    solo = committed_follower()
    append_config(solo, commit=False, d=RaftMember("", "nonvoter"))
    assert show(solo, replace(own_mark(solo), flushed=FAR)) == REVERTED
    solo.now += 2 * SMALL.election_max_s
    solo.settle()
    assert solo.all(PreVote) == []
    assert solo.raft.eligibility.eligible == {"b", "c"}
    solo.append("b", 1, (5, 1), [])
    append_config(solo, commit=True, a=RaftMember(solo.raft.disk_id))
    assert solo.raft.is_voter("a")
    assert solo.raft.eligibility.eligible == {"a", "b", "c"}


def test_reverted_nonvoter_remains_a_nonvoter() -> None:
    solo = committed_follower()
    append_config(solo, commit=True, a=RaftMember(solo.raft.disk_id, "nonvoter"))
    assert show(solo, replace(own_mark(solo), flushed=FAR)) == REVERTED
    assert solo.raft.eligibility.identity.role == "nonvoter"


def test_second_rollback_during_a_flush_waits_for_the_newest_disk_id() -> None:
    solo = committed_follower()
    assert show(solo, replace(own_mark(solo), flushed=FAR)) == REVERTED
    solo.step()
    assert show(solo, replace(own_mark(solo), disk=next_disk_id(solo.raft.disk_id, FAR))) == REVERTED
    solo.flush()
    assert greet(solo, "b") == SAVING
    solo.settle()
    assert greet(solo, "b") is None
    assert generation_of(solo.raft.disk_id) > FAR


@pytest.mark.parametrize("disk", ["wiped", "wiped.9"])
def test_mark_of_another_data_directory_is_ignored(disk: str) -> None:
    assert show(committed_follower(), DiskMark(disk, FAR, FAR)) is None
