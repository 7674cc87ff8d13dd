"""Tests for version compatibility checks and for raising the feature level.

The feature level is a cluster-wide version number that decides which commands the peers may use.
"""

from types import SimpleNamespace
from typing import Any

import pytest

from quorate.consensus.admin.upgrade import UpgradeManager
from quorate.consensus.protocol.commands import Command, Outcome, RaiseLevel, Refused
from quorate.consensus.protocol.members import RaftMember
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker

VOTERS = ("a", "b", "c")


class FakeLeader:
    """A stub of the leader, peer `a`.

    `level` is the cluster's current feature level, and `levels` is the range of feature levels that the leader's
    software supports.
    """

    def __init__(
        self, level: int = 1, levels: tuple[int, int] = (1, 2), *, automatic: bool = True, build: str = ""
    ) -> None:
        settings = PeerSettings(
            me="a", voters=VOTERS, cluster="t", levels=levels, auto_raise_level=automatic, build=build
        )
        self.connected: list[str] = []
        self.proposed: list[Command] = []
        self.can_campaign = True
        self.machine: Any = SimpleNamespace(level=level, index=9)
        self.members = {peer: RaftMember("", "voter", "") for peer in VOTERS}
        raft = SimpleNamespace(
            leading=True,
            bootstrap_id="f",
            voters=VOTERS,
            config=SimpleNamespace(members=self.members),
            is_reachable=lambda peer: peer == "a" or peer in self.connected,
            stand_down=self.stand_down,
        )
        proctor: Any = SimpleNamespace(resend_descriptor=lambda: None)
        replica: Any = SimpleNamespace(
            ticker=Ticker(),
            settings=settings,
            machine=self.machine,
            raft=raft,
            propose=self.propose,
            propose_reserved=self.propose,
        )
        self.upgrades = UpgradeManager(replica, proctor)

    def stand_down(self) -> None:
        self.can_campaign = False

    def propose(self, command: Command, _deadline: float, _reply: object) -> None:
        self.proposed.append(command)

    def connect(self, peer: str, levels: tuple[int, int], level: int = 0) -> str | None:
        reason = self.upgrades.check_hello(Hello(1, "t", "f", peer, "disk", 1, {}, 0, levels=levels, level=level))
        if reason is None:
            self.connected.append(peer)
        return reason

    def refused(self, to: int) -> Refused:
        outcomes: list[Outcome] = []
        self.upgrades.raise_level(to, 1.0, lambda outcome, _index: outcomes.append(outcome))
        (outcome,) = outcomes
        assert isinstance(outcome, Refused)
        assert not self.proposed
        return outcome


def test_feature_level_rises_automatically_when_all_voters_support_it() -> None:
    leader = FakeLeader()
    leader.connect("b", (1, 2))
    leader.upgrades.step(0.0)
    assert not leader.proposed, "c may be older"
    leader.connect("c", (1, 2))
    leader.upgrades.step(1.0)
    assert leader.proposed == [RaiseLevel(2)]
    leader.upgrades.step(1.1)
    assert len(leader.proposed) == 1


def test_feature_level_does_not_rise_with_outdated_voter_or_in_manual_upgrade_mode() -> None:
    older, manual = FakeLeader(), FakeLeader(automatic=False)
    for leader, newest in ((older, 1), (manual, 2)):
        leader.connect("b", (1, 2))
        leader.connect("c", (1, newest))
        leader.upgrades.step(1.0)
        assert not leader.proposed
    manual.upgrades.raise_level(0, 1.0, lambda _outcome, _index: None)
    assert manual.proposed == [RaiseLevel(2)]


def test_feature_level_does_not_rise_while_outdated_learner_is_connected() -> None:
    leader = FakeLeader()
    leader.members["d"] = RaftMember("", "learner", "")
    for peer, newest in (("b", 2), ("c", 2), ("d", 1)):
        leader.connect(peer, (1, newest))
    leader.upgrades.step(1.0)
    assert not leader.proposed
    assert leader.refused(2).detail.startswith("the highest feature level supported by d is 1")
    leader.connected.remove("d")
    leader.upgrades.step(2.0)
    assert leader.proposed == [RaiseLevel(2)]
    assert [leader.upgrades.is_compatible(peer) for peer in "bd"] == [True, True]
    leader.machine.level = 2
    assert [leader.upgrades.is_compatible(peer) for peer in "bd"] == [True, False]


def test_rejected_upgrade_request_names_the_voter_that_blocks_it() -> None:
    leader = FakeLeader()
    leader.connect("b", (1, 2))
    missing = leader.refused(0)
    assert (missing.reason, missing.detail.startswith("voters are not connected: c;")) == ("voter_missing", True)
    leader.connect("c", (1, 1))
    older = leader.refused(2)
    assert (older.reason, older.field, older.detail.startswith("the highest feature level supported by c is 1")) == (
        "voter_too_old",
        "to",
        True,
    )


@pytest.mark.parametrize(
    ("ours", "theirs", "level", "message"),
    [
        (
            (1, 3),
            (1, 1),
            2,
            ("on b is too old: it supports feature levels up to 1, but the cluster is at 2; install the version"),
        ),
        (
            (1, 2),
            (3, 4),
            2,
            "on b is too new: it requires feature level 3, but the cluster is at 2; install an earlier",
        ),
        ((1, 1), (1, 2), 2, "on a is too old"),
    ],
)
def test_peer_with_incompatible_version_is_rejected_with_advice_on_what_to_do(
    ours: tuple[int, int], theirs: tuple[int, int], level: int, message: str
) -> None:
    assert message in (FakeLeader(min(level, ours[1]), ours).connect("b", theirs, level) or "")
    assert FakeLeader(1, (1, 2)).connect("b", (1, 1), 1) is None


def test_peer_stops_applying_log_when_cluster_moves_to_feature_level_it_does_not_support() -> None:
    leader = FakeLeader(levels=(1, 1))
    for level in (1, 2):
        leader.machine.level = level
        leader.upgrades.step(1.0)
        assert [leader.upgrades.supports_cluster_level, leader.can_campaign] == [level == 1] * 2
    assert "on a is too old" in leader.upgrades.describe()


@pytest.mark.parametrize(
    ("build", "is_rejected"),
    [("0.7.9+b", True), ("0.8.0+b", False), ("0.9.5+b", False), ("0.10.3+b", False), ("0.11.0rc1+b", True)],
)
def test_handshake_rejects_a_rolling_upgrade_that_skips_a_minor_release(build: str, is_rejected: bool) -> None:
    upgrades = FakeLeader(build="0.9.1+a").upgrades
    reason = upgrades.check_hello(Hello(1, "t", "f", "b", "disk", 1, {}, 0, build=build))
    assert (f"{build} on b and 0.9.1+a on a are more than one minor release apart" in (reason or "")) is is_rejected
    assert ("b" in upgrades.peer_levels) is not is_rejected
