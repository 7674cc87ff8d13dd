"""Tests for rolling restarts."""

from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any, cast

import pytest

from quorate import Client
from quorate.api.cluster import ClusterInfo
from quorate.client.rolling_restart import SKIPPED, RestartTimeouts, RollingRestartError, rolling_restart
from tests.quorate.responses import cluster_info, member_info

SHORT = RestartTimeouts(drain_s=1.0, ready_s=0.3)


class FakeRestartCluster:
    """Three peers led by `b`. The `broken` peer never becomes ready again, and the `stuck` peer ignores restarts.

    The `unloaded` peer restarts, but cannot load its handlers, so only the peer itself knows its new incarnation.
    """

    def __init__(self, broken: str = "", stuck: str = "", unloaded: str = "") -> None:
        self.members: dict[str, dict[str, Any]] = {
            peer: {"http": f"http://{peer}:1", "incarnation": 1} for peer in "abc"
        }
        self.leader = "b"
        self.done: list[str] = []
        self._broken = broken
        self._stuck = stuck
        self._unloaded = unloaded
        self.operations = self

    def roll(self, *peers: str) -> list[tuple[str, str]]:
        return list(rolling_restart(cast(Client, self), self.connect, peers, self.restart, SHORT))

    def connect(self, http: str) -> Any:
        return nullcontext(SimpleNamespace(cluster=lambda: self.view_of(http)))

    def cluster(self) -> ClusterInfo:
        return cluster_info(
            peers=[member_info(peer, **fields) for peer, fields in self.members.items()], leader=self.leader
        )

    def view_of(self, http: str) -> ClusterInfo:
        peer = http[7]
        role = "leader" if peer == self.leader else "follower"
        ready = peer != self._broken or self.members[peer]["incarnation"] == 1
        incarnation = 1 + (peer != self._stuck and f"restart {peer}" in self.done)
        return cluster_info(
            peer=peer, ready=ready, role=role, commit_index=5_000, applied_index=4_990, incarnation=incarnation
        )

    def drain(self, peer: str, timeout_s: float, reason: str) -> None:
        assert timeout_s == SHORT.drain_s
        self.done.append(f"drain {peer}")
        if peer == self.leader:
            self.leader = "a"

    def resume(self, kind: str, peer: str) -> None:
        self.done.append(f"resume {peer}")

    def restart(self, peer: str, http: str) -> None:
        assert http == f"http://{peer}:1"
        self.done.append(f"restart {peer}")
        if peer not in (self._stuck, self._unloaded):
            self.members[peer]["incarnation"] += 1


def test_peers_restart_one_at_a_time_with_leader_last() -> None:
    site = FakeRestartCluster()
    steps = site.roll()
    assert site.done == [f"{action} {peer}" for peer in "acb" for action in ("drain", "restart", "resume")]
    assert steps == [(peer, step) for peer in "acb" for step in ("drained", "restarting", "back")]


@pytest.mark.parametrize(
    ("site", "message"),
    [
        (FakeRestartCluster(broken="a"), "a is not ready"),
        (FakeRestartCluster(stuck="a"), "a has not been restarted"),
        (FakeRestartCluster(unloaded="a"), "a has restarted, but cannot run tasks"),
    ],
)
def test_failed_restart_aborts_and_leaves_peer_drained(site: FakeRestartCluster, message: str) -> None:
    with pytest.raises(RollingRestartError, match=message) as raised:
        site.roll()
    assert raised.value.drained == "a"
    assert site.done == ["drain a", "restart a"]


def test_restart_does_not_begin_while_a_peer_is_offline() -> None:
    site = FakeRestartCluster()
    site.members["c"]["session"] = False
    with pytest.raises(RollingRestartError, match="c is offline") as raised:
        site.roll("a")
    assert (raised.value.drained, site.done) == ("", [])


def test_restart_does_not_begin_if_another_peer_answers_for_a_member() -> None:
    site = FakeRestartCluster()
    site.members["c"]["http"] = site.members["b"]["http"]
    with pytest.raises(RollingRestartError, match="c cannot be checked"):
        site.roll("a")
    assert site.done == []


def test_only_named_peers_restart_and_unknown_names_are_rejected() -> None:
    site = FakeRestartCluster()
    site.roll("c")
    assert site.done == ["drain c", "restart c", "resume c"]
    with pytest.raises(RollingRestartError, match="unknown peer 'z'; the members are a, b, c"):
        site.roll("z")


def test_only_voter_is_not_drained() -> None:
    site = FakeRestartCluster()
    site.members["a"]["role"] = site.members["c"]["role"] = "nonvoter"
    with pytest.raises(RollingRestartError, match="b is the only voter") as raised:
        site.roll()
    assert (raised.value.drained, site.done) == ("", [])
    site.roll("a")
    assert site.done == ["drain a", "restart a", "resume a"]


@pytest.mark.parametrize("absence", [{"session": False}, {"connected": False}])
def test_workers_and_absent_nonvoters_are_left_out(absence: dict[str, bool]) -> None:
    site = FakeRestartCluster()
    site.members["d"] = {"role": "nonvoter", "http": None, **absence}
    site.members["pod.k3x9a0bc"] = {"role": "worker", "http": None}
    assert ("d", SKIPPED) in site.roll()
    assert site.done == [f"{action} {peer}" for peer in "acb" for action in ("drain", "restart", "resume")]


def test_nonvoter_that_does_not_return_from_its_restart_stops_the_procedure() -> None:
    class FailingCluster(FakeRestartCluster):
        def restart(self, peer: str, http: str) -> None:
            super().restart(peer, http)
            self.members[peer]["connected"] = self.members[peer]["session"] = False

    site = FailingCluster()
    site.members["a"]["role"] = "nonvoter"
    with pytest.raises(RollingRestartError, match="a is offline"):
        site.roll()
    assert site.done == ["drain a", "restart a"]
