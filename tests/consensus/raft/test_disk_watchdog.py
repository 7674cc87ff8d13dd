"""Tests for detecting a hung disk and for moving the leadership away from it."""

import pytest

from quorate.consensus.protocol.messages import AppendEntriesReply, PreVote, TimeoutNow
from quorate.consensus.protocol.ports import Write
from tests.consensus.raft.lab import SMALL
from tests.consensus.raft.scripted import connect, follower, leader, reply
from tests.consensus.raft.solo import SoloRaft

TICK_S = 0.11
"""The time between two steps. Each step checks the disk and, on a leader, sends a heartbeat."""
ONE_TIMEOUT, TWO_TIMEOUTS = 12, 23
"""The first ticks at which a write was already one or two maximum election timeouts old at the previous tick."""


def start_write(solo: SoloRaft) -> SoloRaft:
    """Start a write that stays outstanding until the test flushes it."""
    solo.raft.write_durably([Write("other", 0, b"data")], lambda: None)
    solo.step()
    return solo


def tick(solo: SoloRaft, count: int, **flush_ms: int) -> None:
    """Advance time without completing writes. The named followers answer the leader and report their disk latency."""
    for _ in range(count):
        solo.now += TICK_S
        solo.step()
        for peer, latency in flush_ms.items():
            reply(solo, peer, flush_ms=latency)


def successors(solo: SoloRaft) -> list[tuple[str, int]]:
    return [(peer, message.term) for peer, message in solo.sent if isinstance(message, TimeoutNow)]


@pytest.mark.parametrize("is_raft_write", [True, False])
def test_disk_is_hung_after_two_election_timeouts(is_raft_write: bool) -> None:
    solo = follower()
    tick(solo, 3)
    solo.settle()
    due_at = solo.now
    if is_raft_write:
        start_write(solo)
    else:
        solo.raft.disk_watchdog.other_write_due_at = lambda: due_at
    tick(solo, TWO_TIMEOUTS - 1)
    assert not solo.raft.is_disk_hung
    tick(solo, 1)
    assert solo.raft.is_disk_hung


def test_peer_does_not_campaign_until_hung_write_completes() -> None:
    solo = start_write(follower())
    tick(solo, TWO_TIMEOUTS)
    solo.sent.clear()
    solo.deliver("b", TimeoutNow(1))
    tick(solo, TWO_TIMEOUTS)
    assert solo.sent == []
    solo.settle()
    solo.step()
    assert not solo.raft.is_disk_hung
    assert solo.all(PreVote)


@pytest.mark.parametrize("was_hung", [False, True])
def test_process_pause_neither_blames_nor_clears_the_disk(was_hung: bool) -> None:
    solo = start_write(follower())
    tick(solo, TWO_TIMEOUTS if was_hung else 1)
    solo.now += SMALL.election_max_s
    tick(solo, 1)
    for _ in range(TWO_TIMEOUTS - 1):
        tick(solo, 1)
        assert solo.raft.is_disk_hung == was_hung
    tick(solo, 1)
    assert solo.raft.is_disk_hung


def test_follower_reports_age_of_outstanding_write_and_then_its_duration() -> None:
    solo = start_write(follower())
    tick(solo, 20)
    assert solo.raft.flush_ms == 2200
    solo.flush()
    tick(solo, 1)
    solo.append("b", 1, (1, 0), [])
    solo.step()
    assert solo.all(AppendEntriesReply)[-1].flush_ms == 2200


@pytest.mark.parametrize(
    ("peers", "flush_ms", "hands_over"),
    [
        (2, {"b": 0}, False),
        (3, {"b": 0}, False),
        (3, {"b": 302, "c": 302}, True),
        (3, {"b": 302, "c": 303}, False),
        (4, {"b": 0, "c": 0, "d": 900}, False),
        (4, {"b": 0, "c": 0, "d": 0}, True),
        (5, {"b": 0, "c": 0, "d": 900}, False),
        (5, {"b": 0, "c": 0, "d": 0}, True),
    ],
)
def test_leader_steps_down_only_for_majority_of_responsive_followers_with_faster_disks(
    peers: int, flush_ms: dict[str, int], hands_over: bool
) -> None:
    """The write is 1,210 ms old at the decisive check, so a follower is healthy up to a quarter of that."""
    solo = start_write(leader(peers))
    tick(solo, ONE_TIMEOUT - 1, **flush_ms)
    assert solo.raft.leading
    tick(solo, 1)
    assert (solo.raft.leading, solo.raft.is_disk_hung) == (not hands_over, hands_over)
    assert successors(solo) == ([("b", 1)] if hands_over else [])


def test_leader_keeps_leading_with_hung_disk_if_all_disks_are_slow() -> None:
    solo = start_write(leader())
    tick(solo, TWO_TIMEOUTS, b=2000, c=2000)
    assert solo.raft.is_disk_hung
    assert solo.raft.leading


def test_follower_with_replaced_disk_is_not_a_healthy_voter() -> None:
    solo = start_write(leader())
    tick(solo, 3, b=0, c=0)
    connect(solo, "c", disk="new disk")
    tick(solo, ONE_TIMEOUT - 2, b=0, c=0)
    assert solo.raft.leading


def test_leader_hands_over_to_healthy_follower_with_longest_log() -> None:
    solo = leader(5)
    assert solo.raft.propose(b"3")
    assert solo.raft.propose(b"4")
    solo.step()
    for _ in range(ONE_TIMEOUT):
        for peer, match, flush_ms in [("b", 2, 0), ("c", 4, 900), ("d", 3, 0), ("e", 2, 0)]:
            reply(solo, peer, match=match, flush_ms=flush_ms)
        tick(solo, 1)
    assert successors(solo) == [("d", 1)]


def test_deposed_leader_names_no_successor() -> None:
    solo = start_write(leader())
    tick(solo, ONE_TIMEOUT - 1, b=0, c=0)
    solo.append("b", 2, (2, 1), [])
    tick(solo, 1)
    assert not solo.raft.is_disk_hung
    assert successors(solo) == []


def test_transfer_request_during_a_hung_write_does_not_cause_a_later_election() -> None:
    solo = start_write(follower())
    tick(solo, TWO_TIMEOUTS)
    solo.deliver("b", TimeoutNow(1))
    solo.settle()
    assert (solo.raft.is_disk_hung, solo.raft.term) == (False, 1)
