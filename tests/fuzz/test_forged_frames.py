"""Well-formed frames with harmful contents are rejected, and the cluster keeps serving."""

from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from quorate.consensus.protocol import messages
from quorate.consensus.protocol.bounds import term_ceiling, time_ceiling_ms
from quorate.consensus.protocol.codec import encode_entry
from quorate.consensus.protocol.commands import IdempotentCommand, OpenSession, RaiseLevel
from quorate.consensus.protocol.messages import (
    AppendEntries,
    ConfChangeRequest,
    Forward,
    HistoryReply,
    SnapshotChunk,
    StateHashReport,
    StatusReportReply,
    TimeoutNow,
)
from quorate.consensus.raft.core.log import CONFIG
from tests.fuzz.cluster import ForgedCluster
from tests.fuzz.fields import describe, encode, fields, tree_of
from tests.netsim.cluster import others, running

FUTURE_LEVEL = tree_of(RaiseLevel(1_000))


def forge(cluster: ForgedCluster, kind: type, changes: dict[str, Any]) -> None:
    """Send a valid message in which the first field whose path has each suffix is replaced."""
    tree = cluster.template(kind)
    for suffix, value in changes.items():
        found = (field for field in fields(describe(kind), tree, cluster.hints()) if field.path.endswith(suffix))
        tree = next(found).replace(value)
    cluster.send_tree(kind, tree)


def heartbeat(cluster: ForgedCluster, term: int) -> None:
    raft = cluster.victim.raft
    cluster.send(AppendEntries(term, raft.last_index, raft.log.last_term, 0, 0, 0, []))


INVALID: dict[str, tuple[str, type, dict[str, Any]]] = {
    "largest term": ("leader", AppendEntries, {".term": 2**64 - 1}),
    "implausible term": ("follower", AppendEntries, {".term": 10**9}),
    "implausible term in a vote request": ("follower", messages.RequestVote, {".term": 2**40}),
    "implausible term in a reply": ("leader", messages.PreVoteReply, {".term": 2**40}),
    "implausible term in an entry": ("follower", AppendEntries, {".entries[0][2]": 2**40}),
    "gap between entries": ("follower", AppendEntries, {".entries[1][1]": 1_000}),
    "undecodable configuration": ("follower", AppendEntries, {".entries[1][0]": CONFIG + b"\xc1"}),
    "configuration without voters": ("follower", AppendEntries, {".entries[1][0]": CONFIG + encode([{}, []])}),
    "entry at the end of cluster time": ("follower", AppendEntries, {".elapsed": 2**46}),
    "entry at the end of wall time": ("follower", AppendEntries, {".stamp": 2**62}),
    "entry with an unknown feature level": ("follower", AppendEntries, {".command": encode(FUTURE_LEVEL)}),
    "unknown feature level": ("leader", Forward, {".command": encode(FUTURE_LEVEL)}),
    "wrapped unknown feature level": (
        "leader",
        Forward,
        {".command": msgspec.msgpack.encode(IdempotentCommand("key", encode(FUTURE_LEVEL)))},
    ),
    "operation larger than an entry": ("leader", Forward, {".command": bytes(16_750_000)}),
    "last incarnation": ("leader", Forward, {".incarnation": 2**48}),
    "undecodable snapshot header": ("follower", SnapshotChunk, {".data[0]": "header"}),
    "snapshot configuration from the future": ("follower", SnapshotChunk, {".config.index": 2**40}),
    "snapshot with an implausible term": ("follower", SnapshotChunk, {".index_term": 2**40, "[0].term": 2**40}),
    "snapshot at the last index": ("follower", SnapshotChunk, {".index": 2**48, "[0].index": 2**48}),
    "snapshot with undecodable state": ("follower", SnapshotChunk, {".data[1]": [b"state"]}),
    "snapshot without state": ("follower", SnapshotChunk, {".data[1]": []}),
    "snapshot with a wrong state hash": ("follower", SnapshotChunk, {".state_hash": bytes(16)}),
    "snapshot of a newer version": ("follower", SnapshotChunk, {".version": 1_000}),
    "snapshot larger than the disk": ("follower", SnapshotChunk, {".total": 2**47}),
    "unfinished task in the history": ("follower", HistoryReply, {".state": "running"}),
    "history beyond the last task": ("follower", HistoryReply, {".upto_end": 2**40}),
    "report time that is not a number": ("follower", StatusReportReply, {".report_sent_at": float("nan")}),
    "oversized address": ("leader", ConfChangeRequest, {".address": "h:" + "9" * 5_000}),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", INVALID)
def test_invalid_frame_is_rejected_and_cluster_keeps_serving(case: str) -> None:
    role, kind, changes = INVALID[case]
    cluster = ForgedCluster(role)
    victim = cluster.victim
    term = victim.raft.term
    forge(cluster, kind, changes)
    cluster.check_survival()
    cluster.check_service()
    assert (victim.replica.rejected_frames, victim.raft.term) == (1, term)


@pytest.mark.parametrize(
    ("role", "kind", "observe"),
    [
        ("follower", AppendEntries, lambda peer: peer.raft.last_index),
        ("follower", SnapshotChunk, lambda peer: peer.raft.counters.snapshots_installed),
        ("leader", Forward, lambda peer: peer.machine.last_seq),
        ("leader", ConfChangeRequest, lambda peer: len(peer.raft.config.members)),
    ],
)
def test_unmodified_template_takes_effect(role: str, kind: type, observe: Callable[[Any], int]) -> None:
    """Otherwise, the forged variants of a template would not reach the code that they are meant to test."""
    cluster = ForgedCluster(role)
    before = observe(cluster.victim)
    forge(cluster, kind, {})
    assert observe(cluster.victim) > before


def test_snapshot_whose_state_is_ahead_of_its_index_is_rejected() -> None:
    cluster = ForgedCluster("follower")
    machine = running(cluster.world, cluster.sender).machine
    machine.apply(machine.index + 1_000, machine.term, encode_entry(0, 0, False, []))
    tree = cluster.template(SnapshotChunk)
    cluster.world.kill(cluster.sender)
    cluster.send_tree(SnapshotChunk, tree)
    assert cluster.victim.replica.rejected_frames == 1


@pytest.mark.parametrize(("counter", "value"), [("seq", 2**48), ("fence", 2**53 - 1), ("elapsed", 2**46)])
def test_snapshot_with_an_exhausted_counter_is_rejected(counter: str, value: int) -> None:
    cluster = ForgedCluster("follower")
    store = running(cluster.world, cluster.sender).machine._store
    store.counters.touch("")
    setattr(store.now, counter, value)
    tree = cluster.template(SnapshotChunk)
    cluster.world.kill(cluster.sender)
    reasons: list[str] = []
    cluster.victim.replica.on_frame_rejected = lambda _sender, reason: reasons.append(reason)
    cluster.send_tree(SnapshotChunk, tree)
    assert ["implausible" in reason for reason in reasons] == [True]


def test_session_cannot_be_opened_with_the_last_incarnation_of_another_peer() -> None:
    cluster = ForgedCluster("leader")
    cluster.forward([tree_of(OpenSession(cluster.victim_id, 2**48, 60_000, cluster.world.info))])
    cluster.restart()
    cluster.check_service()


def test_repeated_term_jumps_stop_at_the_ceiling_and_elections_continue() -> None:
    cluster = ForgedCluster("follower")
    for bits in range(2, 64):
        heartbeat(cluster, 2**bits)
    ceiling = term_ceiling(cluster.victim.ports.clock.wall_ms())
    heartbeat(cluster, ceiling)
    cluster.send(TimeoutNow(ceiling))
    assert cluster.victim.raft.term == ceiling
    cluster.check_survival()
    cluster.check_service()


def test_peer_catches_up_after_missing_a_hundred_million_terms() -> None:
    cluster = ForgedCluster("follower")
    offline = next(peer for peer in others(cluster.world, cluster.victim_id) if peer != cluster.sender)
    cluster.world.kill(offline)
    heartbeat(cluster, 10**8)
    cluster.run(5.0)
    cluster.check_service()
    assert running(cluster.world, offline).raft.term > 10**8


def test_cluster_keeps_serving_after_its_time_is_moved_to_the_ceiling() -> None:
    cluster = ForgedCluster("leader")
    victim = cluster.victim
    ceiling_ms = time_ceiling_ms(victim.ports.clock.wall_ms())
    assert victim.raft.propose(encode([ceiling_ms, ceiling_ms << 16, False, []]))
    cluster.check_survival()
    cluster.check_service()
    assert cluster.victim.machine.elapsed > ceiling_ms


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_one_member_cannot_quarantine_a_peer_of_its_own_build(role: str) -> None:
    cluster = ForgedCluster(role)
    index = cluster.victim.machine.index
    hashes = [(each, bytes(16)) for each in range(1, index + 100)]
    cluster.send(StateHashReport(cluster.victim.settings.build, index, hashes, False))
    cluster.check_service()
