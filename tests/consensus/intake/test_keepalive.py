"""Tests for batching client keepalives and for confirming them."""

from types import SimpleNamespace
from typing import cast

import pytest

from quorate.consensus.intake.keepalive import KeepaliveBatcher
from quorate.consensus.leader.leases import LeaseTracker
from quorate.consensus.protocol.commands import Done, Outcome, Refused, Unknown
from quorate.consensus.protocol.commands.coordination import MAX_KEEPALIVES
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS
from quorate.consensus.protocol.messages import Keepalive, KeepaliveReply, Message
from quorate.consensus.raft import Raft
from quorate.consensus.raft.read_index import IndexReply
from quorate.consensus.replica.keepalives import KeepaliveSender
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.replica.replica import Replica
from quorate.consensus.replica.ticker import Ticker

STEP_S = 0.05
TIMEOUT_S = 5.0


class IsolatedReplica:
    """A replica stub whose keepalives stay unanswered until `confirm` is called."""

    def __init__(self, leader: str | None = "b") -> None:
        self.at = 0.0
        self.ticker = Ticker()
        self.raft = SimpleNamespace(me="a", leader=leader, term=1, applied_index=7, is_reachable=lambda _peer: True)
        self.proposer = SimpleNamespace(incarnation=1)
        self.ports = SimpleNamespace(failpoints=NO_FAILPOINTS)
        self.cluster_time = SimpleNamespace(elapsed=lambda: 0)
        self.renewals = SimpleNamespace(record=lambda _renewals: None)
        self.expired: set[str] = set()
        coordination = SimpleNamespace(
            renewable_session=lambda name: None if name in self.expired else name, is_silent=lambda _name: False
        )
        self.machine = SimpleNamespace(coordination=coordination)
        self.keepalives = KeepaliveSender(cast(Raft, self.raft), self.ticker, self._send)
        self.batcher = KeepaliveBatcher(cast(Replica, self))
        self.outcomes: dict[str, tuple[float, Outcome]] = {}
        self.sent: dict[int, Keepalive] = {}

    def _send(self, _to: str, message: Message) -> bool:
        assert isinstance(message, Keepalive)
        self.sent[message.number] = message
        return True

    def reject_if_unavailable(self, _reply: Reply) -> bool:
        return False

    def renew(self, session: str, timeout_s: float = TIMEOUT_S) -> None:
        def on_outcome(outcome: Outcome, _index: int) -> None:
            assert session not in self.outcomes
            self.outcomes[session] = (self.at, outcome)

        self.batcher.renew(session, self.at + timeout_s, on_outcome)

    def run(self, seconds: float) -> None:
        until = self.at + seconds
        while self.at < until:
            self.at += STEP_S
            self.batcher.step(self.at)
            self.keepalives.step(self.at)

    def confirm(self, index: int = 7, incarnation: int = 1) -> None:
        """Answer the latest message as the leader."""
        self.run(STEP_S)
        self.keepalives.on_reply(self.raft.leader, KeepaliveReply(incarnation, max(self.sent), index))
        self.run(STEP_S)


def test_each_keepalive_times_out_at_its_own_deadline() -> None:
    peer = IsolatedReplica()
    arrived: dict[str, float] = {}
    for number in range(40):
        arrived[f"s{number}"] = peer.at
        peer.renew(f"s{number}", 1.0 if number % 7 == 3 else 60.0 if number % 7 == 5 else TIMEOUT_S)
        peer.run(0.2)
    peer.run(60.0)
    assert peer.outcomes.keys() == arrived.keys()
    for number in range(40):
        at, outcome = peer.outcomes[f"s{number}"]
        timeout_s = 1.0 if number % 7 == 3 else 60.0 if number % 7 == 5 else TIMEOUT_S
        assert not isinstance(outcome, Done)
        assert arrived[f"s{number}"] + timeout_s <= at <= arrived[f"s{number}"] + timeout_s + 2 * STEP_S


def test_concurrent_keepalives_share_one_message() -> None:
    peer = IsolatedReplica()
    for number in range(MAX_KEEPALIVES + 1):
        peer.renew(f"s{number}")
    peer.expired.add("s7")
    peer.confirm()
    peer.confirm()
    assert [len(message.clients) for message in peer.sent.values()] == [1, MAX_KEEPALIVES]
    ended = [session for session, (_, outcome) in peer.outcomes.items() if isinstance(outcome, Refused)]
    assert (len(peer.outcomes), ended) == (MAX_KEEPALIVES + 1, ["s7"])


def test_keepalives_stay_batched_without_quorum() -> None:
    peer = IsolatedReplica()
    for number in range(300):
        peer.renew(f"s{number}", TIMEOUT_S + number / 1_000)
    peer.run(TIMEOUT_S + 1.0)
    assert len(peer.outcomes) == 300
    assert len(peer.sent) <= 3


def test_timed_out_keepalive_has_unknown_outcome_if_it_was_sent_and_is_rejected_otherwise() -> None:
    peer = IsolatedReplica()
    for session, timeout_s in {"first": 1.0, "unsent": 0.5, "hasty": 2.0, "patient": 5.0}.items():
        peer.renew(session, timeout_s)
    peer.run(3.0)
    assert [message.clients for message in peer.sent.values()] == [("first",), ("hasty", "patient")]
    peer.confirm()
    outcomes = {session: type(outcome) for session, (_, outcome) in peer.outcomes.items()}
    assert outcomes == {"first": Unknown, "unsent": Refused, "hasty": Unknown, "patient": Done}


def test_keepalive_is_rejected_if_no_leader_was_reachable() -> None:
    peer = IsolatedReplica(leader=None)
    peer.renew("s", 1.0)
    peer.run(1.5)
    assert isinstance(peer.outcomes["s"][1], Refused)


def test_keepalive_waits_until_the_index_in_the_reply_is_applied() -> None:
    peer = IsolatedReplica()
    peer.renew("s")
    peer.confirm(index=8)
    assert not peer.outcomes
    peer.expired.add("s")
    peer.raft.applied_index = 8
    peer.run(STEP_S)
    assert isinstance(peer.outcomes["s"][1], Refused)


def test_reply_to_an_earlier_process_of_the_peer_is_ignored() -> None:
    peer = IsolatedReplica()
    peer.renew("s")
    peer.confirm(incarnation=0)
    assert not peer.outcomes


def test_invalid_session_id_does_not_spoil_the_shared_message() -> None:
    peer = IsolatedReplica()
    peer.renew("not an ID")
    peer.run(STEP_S)
    assert (type(peer.outcomes["not an ID"][1]), peer.sent) == (Refused, {})


@pytest.mark.parametrize("leader", [None, "c"])
def test_unanswered_keepalive_is_not_confirmed_by_a_change_of_leader(leader: str | None) -> None:
    peer = IsolatedReplica()
    peer.renew("s")
    peer.run(STEP_S)
    peer.raft.leader, peer.raft.term = leader, 2
    peer.run(TIMEOUT_S + STEP_S)
    assert isinstance(peer.outcomes["s"][1], Unknown)


@pytest.mark.parametrize(
    ("is_leading", "term", "index", "is_answered"),
    [
        pytest.param(True, 1, 7, True, id="still the leader"),
        pytest.param(True, 1, None, False, id="no quorum"),
        pytest.param(False, 1, 7, False, id="stepped down"),
        pytest.param(False, 2, None, False, id="deposed"),
        pytest.param(False, 2, 7, False, id="confirmed by the next leader"),
        pytest.param(True, 3, 7, False, id="elected again"),
    ],
)
def test_leader_answers_keepalive_only_if_confirmed_in_the_term_in_which_it_arrived(
    is_leading: bool, term: int, index: int | None, is_answered: bool
) -> None:
    reads: list[IndexReply] = []
    replies: list[Message] = []
    raft = SimpleNamespace(me="a", leading=True, term=1, commit_index=7, read_index=reads.append)
    replica = SimpleNamespace(
        raft=raft,
        now=lambda: 0.0,
        settings=SimpleNamespace(heartbeat_s=0.1),
        ports=SimpleNamespace(failpoints=NO_FAILPOINTS),
        machine=SimpleNamespace(sessions={}),
        send=lambda _to, message: replies.append(message),
    )
    LeaseTracker(cast(Replica, replica)).on_keepalive("b", Keepalive(1, 1))
    assert not replies
    raft.leading, raft.term = is_leading, term
    (on_confirmed,) = reads
    on_confirmed(index)
    assert replies == ([KeepaliveReply(1, 1, 7)] if is_answered else [])
