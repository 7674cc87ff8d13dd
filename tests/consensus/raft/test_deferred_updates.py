"""Tests for the updates that the leader holds back from followers that are not waiting for them."""

import pytest

from quorate.consensus.protocol.messages import AppendEntries, AppendEntriesReply
from tests.consensus.raft.lab import SMALL
from tests.consensus.raft.scripted import (
    acknowledge,
    connect,
    elected,
    follower,
    hello,
    leader,
    reply,
    snapshot,
)
from tests.consensus.raft.solo import SoloRaft

HEDGE_S = SMALL.hedge_s


def quiet_leader(peers: int = 3) -> SoloRaft:
    """Return a leader whose followers are up to date and are not waiting for commits."""
    solo = leader(peers)
    assert solo.raft.propose(b"race")
    acknowledge(solo, *solo.voters[1:], is_waiting=False)
    return solo


def recipients(solo: SoloRaft, after_s: float = 0.0) -> list[str]:
    """Advance time, let the leader run, and return the followers to which it sent an append."""
    start = len(solo.sent)
    solo.now += after_s
    solo.settle()
    return sorted(to for to, message in solo.sent[start:] if isinstance(message, AppendEntries))


def with_deferred_commit() -> SoloRaft:
    """Return a leader that has committed an entry and is holding back the commit index from both followers."""
    solo = quiet_leader()
    assert solo.raft.propose(b"submission")
    assert recipients(solo) == ["b"]
    reply(solo, "b", is_waiting=False)
    assert recipients(solo) == []
    assert solo.raft.commit_index == solo.raft.last_index
    return solo


def test_committed_entry_reaches_the_other_followers_with_the_next_heartbeat() -> None:
    solo = with_deferred_commit()
    assert solo.raft.wake_at() - solo.now > 2 * HEDGE_S
    assert recipients(solo, 2 * HEDGE_S) == []
    assert recipients(solo, SMALL.heartbeat_s) == ["b", "c"]
    assert solo.all(AppendEntries)[-1].commit == solo.raft.last_index
    assert [command for command, _, _ in solo.all(AppendEntries)[-1].entries] == [b"\x00submission"]


def test_follower_that_is_not_waiting_gets_entries_without_the_new_commit_index() -> None:
    solo = with_deferred_commit()
    assert solo.raft.propose(b"submission")
    assert recipients(solo) == ["b"]
    assert solo.all(AppendEntries)[-1].commit < solo.raft.commit_index


def test_entries_with_an_old_commit_index_do_not_make_the_applied_state_current() -> None:
    solo = follower(entries=2, commit=3)
    current_at = solo.raft.current_at
    solo.now += 0.05
    solo.append("b", 1, (3, 1), [b"4"], commit=3)
    assert solo.raft.current_at == current_at
    solo.append("b", 1, (4, 1), [], commit=3)
    assert solo.raft.current_at > current_at


def test_first_entry_after_a_heartbeat_goes_to_every_follower() -> None:
    solo = quiet_leader()
    recipients(solo, SMALL.heartbeat_s)
    assert solo.raft.propose(b"submission")
    assert recipients(solo) == ["b", "c"]


def test_quorum_consists_of_the_followers_that_answered_first() -> None:
    solo = leader()
    assert solo.raft.propose(b"race")
    acknowledge(solo, "c", "b", is_waiting=False)
    assert solo.raft.propose(b"completion")
    assert recipients(solo) == ["c"]


@pytest.mark.parametrize(("peers", "needed"), [(3, 1), (4, 2), (5, 2)])
def test_entry_goes_to_the_other_followers_if_the_quorum_is_slow(peers: int, needed: int) -> None:
    solo = quiet_leader(peers)
    assert solo.raft.propose(b"completion")
    assert recipients(solo) == list(solo.voters[1 : needed + 1])
    assert solo.raft.wake_at() - solo.now == pytest.approx(HEDGE_S, abs=0.0005)
    assert recipients(solo, HEDGE_S) == list(solo.voters[needed + 1 :])


def test_later_update_does_not_extend_the_deferral() -> None:
    solo = quiet_leader()
    for _ in range(2):
        assert solo.raft.propose(b"completion")
        assert recipients(solo) == ["b"]
        solo.now += HEDGE_S * 0.6
    assert recipients(solo) == ["c"]


@pytest.mark.parametrize(("peers", "expected"), [(3, ["b", "c"]), (5, ["b", "c"])])
def test_waiting_follower_gets_an_entry_without_replacing_a_faster_one(peers: int, expected: list[str]) -> None:
    solo = quiet_leader(peers)
    acknowledge(solo, "c", is_waiting=True)
    assert solo.raft.propose(b"completion")
    assert recipients(solo) == expected


def test_quorum_is_not_extended_while_its_acknowledgements_are_in_flight() -> None:
    solo = quiet_leader(5)
    assert solo.raft.propose(b"completion")
    assert recipients(solo) == ["b", "c"]
    solo.raft.expedite("b")
    assert recipients(solo) == ["b"]


def test_quorum_is_completed_again_after_a_follower_disconnects() -> None:
    solo = quiet_leader(5)
    assert solo.raft.propose(b"completion")
    assert recipients(solo) == ["b", "c"]
    solo.raft.disconnected("c")
    assert recipients(solo) == ["d"]


def test_quorum_consists_of_the_most_up_to_date_followers() -> None:
    solo = quiet_leader()
    assert solo.raft.propose(b"submission")
    assert recipients(solo, HEDGE_S) + recipients(solo, HEDGE_S) == ["b", "c"]
    acknowledge(solo, "c", is_waiting=False)
    assert solo.raft.propose(b"completion")
    assert recipients(solo) == ["c"]


def test_quorum_excludes_a_disconnected_follower() -> None:
    solo = quiet_leader()
    assert solo.raft.propose(b"completion")
    solo.raft.disconnected("b")
    assert recipients(solo) == ["c"]


@pytest.mark.parametrize(("is_waiting", "expected"), [(False, ["c"]), (True, ["b", "c"])])
def test_quorum_excludes_a_follower_that_cannot_vote(is_waiting: bool, expected: list[str]) -> None:
    solo = quiet_leader()
    acknowledge(solo, "b", is_waiting=is_waiting, voter=False)
    assert solo.raft.propose(b"completion")
    assert recipients(solo) == expected


def test_quorum_excludes_a_follower_whose_window_is_full() -> None:
    solo = quiet_leader()
    connect(solo, "b")  # A new connection allows only one unacknowledged append.
    assert solo.raft.propose(b"submission")
    assert recipients(solo) == ["b", "c"]
    assert solo.raft.propose(b"completion")
    assert recipients(solo) == ["c"]


def test_new_entries_are_being_flushed_while_earlier_ones_are_applied() -> None:
    solo = follower(entries=1)
    solo.poison = b"2"  # Applying this entry raises, which ends the step at that point.
    solo.append("b", 1, (2, 1), [b"3"], commit=2)
    with pytest.raises(ValueError, match="poison"):
        solo.step()
    assert solo.disk.batches


def test_follower_that_starts_waiting_gets_its_deferred_update() -> None:
    solo = with_deferred_commit()
    reply(solo, "c", is_waiting=True)
    assert recipients(solo) == ["c"]


@pytest.mark.parametrize(("peer", "expected"), [("c", ["c"]), (None, ["b", "c"]), ("unknown", [])])
def test_expedite_sends_the_deferred_updates(peer: str | None, expected: list[str]) -> None:
    solo = with_deferred_commit()
    solo.raft.expedite(peer)
    assert recipients(solo) == expected


def test_read_index_round_is_not_deferred() -> None:
    solo = quiet_leader()
    solo.raft.read_index(lambda _index: None)
    assert recipients(solo) == ["b", "c"]


def test_heartbeat_is_not_deferred() -> None:
    assert recipients(quiet_leader(), SMALL.heartbeat_s) == ["b", "c"]


def test_follower_counts_as_waiting_until_it_has_replied() -> None:
    solo = elected()
    solo.settle()
    reply(solo, "b", is_waiting=False)
    assert recipients(solo) == ["c"]


@pytest.mark.parametrize("is_waiting", [None, False, True])
def test_acknowledgement_reports_whether_the_follower_is_waiting(is_waiting: bool | None) -> None:
    solo = follower()
    if is_waiting is not None:
        solo.raft.follower.is_waiting = lambda: is_waiting
    solo.append("b", 1, (1, 0), [b"entry"])
    solo.settle()
    assert solo.all(AppendEntriesReply)[-1].is_waiting is (is_waiting is not False)


def test_follower_tells_the_leader_once_that_it_has_started_to_wait() -> None:
    solo, waiters = follower(), list[str]()
    solo.raft.follower.is_waiting = lambda: bool(waiters)
    solo.append("b", 1, (1, 0), [b"entry"])
    solo.settle()
    before = len(solo.all(AppendEntriesReply))
    waiters.append("client")
    solo.raft.request_updates(solo.now)
    solo.raft.request_updates(solo.now)
    assert [message.is_waiting for message in solo.all(AppendEntriesReply)[before:]] == [True]


def test_follower_is_caught_up_only_once_it_has_applied_the_leaders_commit_index() -> None:
    assert not SoloRaft().bootstrapped().raft.is_caught_up
    solo = follower(entries=2, commit=3)
    states = [solo.raft.is_caught_up]
    solo.append("b", 1, (3, 1), [], commit=4)
    states.append(solo.raft.is_caught_up)
    solo.append("b", 1, (3, 1), [b"4"], commit=4)
    solo.settle()
    states.append(solo.raft.is_caught_up)
    solo.deliver("b", snapshot(solo, 9))
    assert [*states, solo.raft.is_caught_up] == [True, False, True, False]


def with_uncommitted_entry() -> SoloRaft:
    """Return a leader that has sent an entry only to b. Both followers know the commit index."""
    solo = quiet_leader()
    solo.raft.expedite()
    solo.settle()
    assert solo.raft.propose(b"submission")
    assert recipients(solo) == ["b"]
    return solo


def test_expedite_sends_an_uncommitted_entry_to_the_remaining_followers() -> None:
    solo = with_uncommitted_entry()
    solo.raft.expedite()
    assert recipients(solo) == ["c"]


def test_follower_that_starts_waiting_gets_the_commit_index_although_it_has_all_entries() -> None:
    solo = with_deferred_commit()
    reply(solo, "b", is_waiting=True)
    assert recipients(solo) == ["b"]
    assert solo.all(AppendEntries)[-1].commit == solo.raft.last_index


def test_reconnected_follower_gets_an_append_before_the_next_heartbeat() -> None:
    solo = quiet_leader()
    solo.raft.disconnected("c")
    assert recipients(solo) == []
    assert solo.raft.on_hello(hello(solo, "c")) is None
    solo.raft.connected("c")
    assert recipients(solo) == ["c"]


def test_committed_entry_is_not_sent_early_to_a_follower_that_replaces_another() -> None:
    solo = with_deferred_commit()
    solo.raft.disconnected("b")
    assert recipients(solo) == []


def test_read_index_round_carries_the_commit_index_and_is_sent_once() -> None:
    solo = with_deferred_commit()
    solo.raft.read_index(lambda _index: None)
    assert recipients(solo) == ["b", "c"]
    assert [append.commit for append in solo.all(AppendEntries)[-2:]] == [solo.raft.last_index] * 2
    assert solo.raft.propose(b"completion")
    assert recipients(solo) == ["b"]


def test_commit_index_is_withheld_again_after_an_expedited_update() -> None:
    solo = with_uncommitted_entry()
    reply(solo, "b", is_waiting=False)
    assert solo.raft.propose(b"completion")
    assert recipients(solo) == ["b"]
    assert solo.all(AppendEntries)[-1].commit < solo.raft.commit_index


def test_follower_does_not_ask_a_new_leader_for_updates_before_its_first_acknowledgement() -> None:
    solo = follower()
    solo.raft.follower.is_waiting = lambda: False
    solo.append("b", 1, (1, 0), [b"entry"])
    solo.settle()
    assert solo.raft.follower.is_deferred
    solo.append("c", 2, (2, 1), [])
    assert not solo.raft.follower.is_deferred


def test_next_follower_replaces_the_fastest_one_while_its_window_is_full() -> None:
    solo = quiet_leader()
    for _ in range(SMALL.inflight_messages):
        assert solo.raft.propose(b"completion")
        assert recipients(solo) == ["b"]
    assert solo.raft.propose(b"completion")
    assert recipients(solo) == ["c"]


def test_leadership_transfer_sends_the_deferred_entries_to_its_target() -> None:
    solo = with_deferred_commit()
    assert solo.raft.transfer("c")
    assert "c" in recipients(solo)
