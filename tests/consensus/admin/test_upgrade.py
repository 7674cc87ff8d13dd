"""Versions side by side: who is let in, and when the cluster's feature level rises."""

from types import SimpleNamespace
from typing import Any

import pytest

from quorate.consensus.admin.upgrade import UpgradeManager
from quorate.consensus.protocol.commands import Command, Outcome, RaiseLevel, Refused
from quorate.consensus.protocol.members import RaftMember as Role
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker

VOTERS = ("a", "b", "c")


class FakeLeader:
    """Peer a, which leads, in a cluster of that level; `levels`: what its version knows."""

    def __init__(self, level: int = 1, levels: tuple[int, int] = (1, 2), *, automatic: bool = True) -> None:
        settings = PeerSettings(me="a", voters=VOTERS, cluster="t", levels=levels, auto_raise_level=automatic)
        self.connected: list[str] = []
        self.proposed: list[Command] = []
        self.can_campaign = True
        self.machine: Any = SimpleNamespace(level=level, index=9)
        self.members = {peer: Role("", "voter", "") for peer in VOTERS}
        raft = SimpleNamespace(
            leading=True,
            voters=VOTERS,
            config=SimpleNamespace(members=self.members),
            connected_peers=lambda: self.connected,
            stand_down=self.stand_down,
        )
        proposer = SimpleNamespace(offer=self.propose, offer_reserved=self.propose)
        proctor = SimpleNamespace(tell_again=lambda: None)
        surroundings: Any = SimpleNamespace(
            agenda=Ticker(), settings=settings, machine=self.machine, raft=raft, proposer=proposer, proctor=proctor
        )
        self.upgrades = UpgradeManager(surroundings)

    def stand_down(self) -> None:
        self.can_campaign = False

    def propose(self, command: Command, _deadline: float, _reply: object) -> None:
        self.proposed.append(command)

    def connect(self, peer: str, levels: tuple[int, int], level: int = 0) -> str | None:
        why = self.upgrades.check_hello(Hello(1, "t", "f", peer, "disk", 1, {}, 0, levels=levels, level=level))
        if why is None:
            self.connected.append(peer)
        return why

    def refused(self, to: int) -> Refused:
        said: list[Outcome] = []
        self.upgrades.raise_level(to, 1.0, lambda outcome, _index: said.append(outcome))
        (outcome,) = said
        assert isinstance(outcome, Refused)
        assert not self.proposed
        return outcome


def test_the_level_rises_by_itself_when_every_voter_is_there_and_knows_it() -> None:
    member = FakeLeader()
    member.connect("b", (1, 2))
    member.upgrades.step(0.0)
    assert not member.proposed, "c may be older"
    member.connect("c", (1, 2))
    member.upgrades.step(1.0)
    assert member.proposed == [RaiseLevel(2)]
    member.upgrades.step(1.1)
    assert len(member.proposed) == 1


def test_it_stays_while_a_voter_is_older_and_where_an_operator_raises_it() -> None:
    older, by_hand = FakeLeader(), FakeLeader(automatic=False)
    for member, newest in ((older, 1), (by_hand, 2)):
        member.connect("b", (1, 2))
        member.connect("c", (1, newest))
        member.upgrades.step(1.0)
        assert not member.proposed
    by_hand.upgrades.raise_level(0, 1.0, lambda _outcome, _index: None)
    assert by_hand.proposed == [RaiseLevel(2)]


def test_it_stays_while_one_that_is_about_to_vote_is_older() -> None:
    member = FakeLeader()
    member.members["d"] = Role("", "learner", "")
    for peer, newest in (("b", 2), ("c", 2), ("d", 1)):
        member.connect(peer, (1, newest))
    member.upgrades.step(1.0)
    assert not member.proposed
    assert member.refused(2).detail.startswith("d knows no more than level 1")
    member.connected.remove("d")
    member.upgrades.step(2.0)
    assert member.proposed == [RaiseLevel(2)]
    assert [member.upgrades.is_compatible(peer) for peer in "bd"] == [True, True]
    member.machine.level = 2
    assert [member.upgrades.is_compatible(peer) for peer in "bd"] == [True, False]


def test_an_operator_is_told_which_voter_keeps_the_level_down() -> None:
    member = FakeLeader()
    member.connect("b", (1, 2))
    away = member.refused(0)
    assert (away.reason, away.detail.startswith("c cannot be asked")) == ("voter_missing", True)
    member.connect("c", (1, 1))
    older = member.refused(2)
    assert (older.reason, older.field, older.detail.startswith("c knows no more than level 1")) == (
        "voter_too_old",
        "to",
        True,
    )


@pytest.mark.parametrize(
    ("ours", "theirs", "level", "words"),
    [
        (
            (1, 3),
            (1, 1),
            2,
            "on b is too old: it knows feature levels up to 1, the cluster is at 2; install the version",
        ),
        (
            (1, 2),
            (3, 4),
            2,
            "on b is too new: it knows feature levels from 3 on, the cluster is at 2; install an earlier",
        ),
        ((1, 1), (1, 2), 2, "on a is too old"),
    ],
)
def test_a_version_that_does_not_fit_the_cluster_is_turned_away_and_told_what_to_do(
    ours: tuple[int, int], theirs: tuple[int, int], level: int, words: str
) -> None:
    """Also when only the other one knows how far the cluster is."""
    assert words in (FakeLeader(min(level, ours[1]), ours).connect("b", theirs, level) or "")
    assert FakeLeader(1, (1, 2)).connect("b", (1, 1), 1) is None


def test_a_log_that_goes_beyond_this_version_is_applied_no_further() -> None:
    """The others have raised the level after a voter was taken back to the version before."""
    member = FakeLeader(levels=(1, 1))
    for level in (1, 2):
        member.machine.level = level
        member.upgrades.step(1.0)
        assert [member.upgrades.supports_cluster_level, member.can_campaign] == [level == 1] * 2
    assert "on a is too old" in member.upgrades.describe()
