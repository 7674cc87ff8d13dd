"""Tests for batching client keepalives."""

from types import SimpleNamespace
from typing import cast

from quorate.consensus.intake.keepalive import MAX_BATCH, KeepaliveBatcher
from quorate.consensus.protocol.commands import Done, Outcome, Refused, Unknown
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS
from quorate.consensus.protocol.levels import NEWEST
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.proposer import Proposer, Reply
from quorate.consensus.replica.replica import Replica
from quorate.consensus.replica.ticker import Ticker

STEP_S = 0.05
TIMEOUT_S = 5.0


class IsolatedReplica:
    """A replica stub whose proposals stay pending until `apply_pending` is called."""

    def __init__(self) -> None:
        self.at = 0.0
        self.ticker = Ticker()
        self.proposer = Proposer(PeerId("a"), 1, 100, lambda: NEWEST)
        self.propose_reserved = self.proposer.propose_reserved
        self.ports = SimpleNamespace(failpoints=NO_FAILPOINTS)
        self.keepalives = KeepaliveBatcher(cast(Replica, self))
        self.outcomes: dict[str, tuple[float, Outcome]] = {}
        self.operations = 0

    def reject_write_if_unavailable(self, _reply: Reply) -> bool:
        return False

    def renew(self, session: str, timeout_s: float = TIMEOUT_S) -> None:
        def on_outcome(outcome: Outcome, _index: int) -> None:
            assert session not in self.outcomes
            self.outcomes[session] = (self.at, outcome)

        self.keepalives.renew(session, self.at + timeout_s, on_outcome)

    def run(self, seconds: float) -> None:
        until = self.at + seconds
        while self.at < until:
            self.at += STEP_S
            self.keepalives.step(self.at)
            self.proposer.expire(self.at)

    def apply_pending(self, *expired: str) -> None:
        """Apply all pending proposals, reporting the given sessions as expired."""
        for number in self.proposer.numbers():
            self.operations += 1
            self.proposer.on_applied(number, Done(list(expired)), 7)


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


def test_concurrent_keepalives_are_batched_into_one_proposal() -> None:
    peer = IsolatedReplica()
    for number in range(MAX_BATCH + 1):
        peer.renew(f"s{number}")
    assert len(peer.proposer) == 1
    peer.apply_pending()
    assert len(peer.proposer) == 1
    peer.apply_pending("s7")
    assert peer.operations == 2
    ended = [session for session, (_, outcome) in peer.outcomes.items() if isinstance(outcome, Refused)]
    assert (len(peer.outcomes), ended) == (MAX_BATCH + 1, ["s7"])


def test_keepalives_stay_batched_without_quorum() -> None:
    peer = IsolatedReplica()
    for number in range(300):
        peer.renew(f"s{number}", TIMEOUT_S + number / 1_000)
    operations = peer.proposer._next
    peer.run(TIMEOUT_S + 1.0)
    assert len(peer.outcomes) == 300
    assert peer.proposer._next - operations <= 3


def test_timed_out_keepalive_has_unknown_outcome_if_it_may_commit_and_is_rejected_otherwise() -> None:
    peer = IsolatedReplica()
    for session, timeout_s in {"first": 1.0, "never sent": 0.5, "hasty": 2.0, "patient": 5.0}.items():
        peer.renew(session, timeout_s)
    peer.run(3.0)
    (in_flight,) = peer.proposer.pending.values()
    assert b"hasty" in in_flight.data
    assert b"never sent" not in in_flight.data
    peer.apply_pending()
    outcomes = {session: type(outcome) for session, (_, outcome) in peer.outcomes.items()}
    assert outcomes == {"first": Refused, "never sent": Refused, "hasty": Unknown, "patient": Done}
