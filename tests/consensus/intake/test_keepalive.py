"""Life signs of many programs share operations, and each is answered in its own time."""

from quorate.consensus.intake.keepalive import MAX_BATCH, KeepaliveBatcher
from quorate.consensus.protocol.commands import Done, Outcome, Refused, Unknown
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS
from quorate.consensus.protocol.levels import NEWEST
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.proposer import Proposer, Reply
from quorate.consensus.replica.ticker import Ticker

STEP_S = 0.05
TIMEOUT_S = 5.0


class IsolatedReplica:
    """A peer that reaches no leader until `hear`."""

    def __init__(self) -> None:
        self.at = 0.0
        self.ticker = Ticker()
        self.proposer = Proposer(PeerId("a"), 1, 100, lambda: NEWEST)
        self.keepalives = KeepaliveBatcher(self, NO_FAILPOINTS.hit)
        self.outcomes: dict[str, tuple[float, Outcome]] = {}
        self.operations = 0

    def reject_write_if_unavailable(self, _reply: Reply) -> bool:
        return False

    def renew(self, session: str, timeout_s: float = TIMEOUT_S) -> None:
        def told(outcome: Outcome, _index: int) -> None:
            assert session not in self.outcomes
            self.outcomes[session] = (self.at, outcome)

        self.keepalives.renew(session, self.at + timeout_s, told)

    def run(self, seconds: float) -> None:
        until = self.at + seconds
        while self.at < until:
            self.at += STEP_S
            self.keepalives.step(self.at)
            self.proposer.expire(self.at)

    def apply_pending(self, *gone: str) -> None:
        """Everything under way is applied."""
        for number in self.proposer.numbers():
            self.operations += 1
            self.proposer.on_applied(number, Done(list(gone)), 7)


def test_each_is_answered_by_its_own_deadline_however_long_others_can_wait() -> None:
    """Without a majority whoever came while another was under way used to wait for the most patient of the next."""
    peer = IsolatedReplica()
    came: dict[str, float] = {}
    for number in range(40):
        came[f"s{number}"] = peer.at
        peer.renew(f"s{number}", 1.0 if number % 7 == 3 else 60.0 if number % 7 == 5 else TIMEOUT_S)
        peer.run(0.2)
    peer.run(60.0)
    assert peer.outcomes.keys() == came.keys()
    for number in range(40):
        at, outcome = peer.outcomes[f"s{number}"]
        timeout_s = 1.0 if number % 7 == 3 else 60.0 if number % 7 == 5 else TIMEOUT_S
        assert not isinstance(outcome, Done)
        assert came[f"s{number}"] + timeout_s <= at <= came[f"s{number}"] + timeout_s + 2 * STEP_S


def test_a_thousand_that_come_while_one_is_under_way_share_the_next() -> None:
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


def test_without_a_majority_they_do_not_cost_one_operation_each() -> None:
    """Their deadlines are a few milliseconds apart."""
    peer = IsolatedReplica()
    for number in range(300):
        peer.renew(f"s{number}", TIMEOUT_S + number / 1_000)
    operations = peer.proposer._next
    peer.run(TIMEOUT_S + 1.0)
    assert len(peer.outcomes) == 300
    assert peer.proposer._next - operations <= 3


def test_refused_is_only_what_can_never_reach_the_log() -> None:
    peer = IsolatedReplica()
    for session, timeout_s in {"first": 1.0, "never sent": 0.5, "hasty": 2.0, "patient": 5.0}.items():
        peer.renew(session, timeout_s)
    peer.run(3.0)
    (going_on,) = peer.proposer.pending.values()
    assert b"hasty" in going_on.data
    assert b"never sent" not in going_on.data
    peer.apply_pending()
    told = {session: type(outcome) for session, (_, outcome) in peer.outcomes.items()}
    assert told == {"first": Refused, "never sent": Refused, "hasty": Unknown, "patient": Done}
