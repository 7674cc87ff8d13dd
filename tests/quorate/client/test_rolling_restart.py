"""Tests for rolling restarts."""

from typing import Any

import pytest

from quorate.api.cluster import ClusterInfo
from quorate.client.rolling_restart import RestartTimeouts, RollingRestartError, rolling_restart
from tests.quorate.responses import cluster_info, member_info

SHORT = RestartTimeouts(drain_s=1.0, ready_s=0.3)


class FakeRestartCluster:
    """Three peers led by `b`. The `broken` peer never becomes ready again, and the `stuck` peer ignores restarts."""

    def __init__(self, broken: str = "", stuck: str = "") -> None:
        self.members: dict[str, dict[str, Any]] = {
            peer: {"http": f"http://{peer}:1", "incarnation": 1} for peer in "abc"
        }
        self.leader = "b"
        self.done: list[str] = []
        self._broken = broken
        self._stuck = stuck

    def view(self) -> ClusterInfo:
        return cluster_info(
            peers=[member_info(peer, **fields) for peer, fields in self.members.items()], leader=self.leader
        )

    def view_of(self, http: str) -> ClusterInfo:
        peer = http[7]
        role = "leader" if peer == self.leader else "follower"
        ready = peer != self._broken or self.members[peer]["incarnation"] == 1
        return cluster_info(peer=peer, ready=ready, role=role, commit_index=5_000, applied_index=4_990)

    def drain(self, peer: str, timeout_s: float) -> None:
        assert timeout_s == SHORT.drain_s
        self.done.append(f"drain {peer}")
        if peer == self.leader:
            self.leader = "a"

    def resume(self, peer: str) -> None:
        self.done.append(f"resume {peer}")

    def restart(self, peer: str, http: str) -> None:
        assert http == f"http://{peer}:1"
        self.done.append(f"restart {peer}")
        if peer != self._stuck:
            self.members[peer]["incarnation"] += 1


def test_peers_restart_one_at_a_time_with_leader_last() -> None:
    site = FakeRestartCluster()
    steps = list(rolling_restart(site, [], site.restart, SHORT))
    assert site.done == [f"{action} {peer}" for peer in "acb" for action in ("drain", "restart", "resume")]
    assert steps == [(peer, step) for peer in "acb" for step in ("drained", "restarting", "back")]


@pytest.mark.parametrize(
    ("site", "message"),
    [(FakeRestartCluster(broken="a"), "a is not ready"), (FakeRestartCluster(stuck="a"), "a has not been restarted")],
)
def test_failed_restart_aborts_and_leaves_peer_drained(site: FakeRestartCluster, message: str) -> None:
    with pytest.raises(RollingRestartError, match=message) as raised:
        list(rolling_restart(site, [], site.restart, SHORT))
    assert raised.value.drained == "a"
    assert site.done == ["drain a", "restart a"]


def test_restart_does_not_begin_while_a_peer_is_offline() -> None:
    site = FakeRestartCluster()
    site.members["c"]["session"] = False
    with pytest.raises(RollingRestartError, match="c is offline") as raised:
        list(rolling_restart(site, ["a"], site.restart, SHORT))
    assert (raised.value.drained, site.done) == ("", [])


def test_restart_does_not_begin_if_another_peer_answers_for_a_member() -> None:
    site = FakeRestartCluster()
    site.members["c"]["http"] = site.members["b"]["http"]
    with pytest.raises(RollingRestartError, match="c cannot be checked"):
        list(rolling_restart(site, ["a"], site.restart, SHORT))
    assert site.done == []


def test_only_named_peers_restart_and_unknown_names_are_rejected() -> None:
    site = FakeRestartCluster()
    list(rolling_restart(site, ["c"], site.restart, SHORT))
    assert site.done == ["drain c", "restart c", "resume c"]
    with pytest.raises(RollingRestartError, match="unknown peer 'z'; the members are a, b, c"):
        list(rolling_restart(site, ["z"], site.restart, SHORT))


def test_only_voter_is_not_drained() -> None:
    site = FakeRestartCluster()
    site.members["a"]["role"] = site.members["c"]["role"] = "nonvoter"
    with pytest.raises(RollingRestartError, match="b is the only voter") as raised:
        list(rolling_restart(site, [], site.restart, SHORT))
    assert (raised.value.drained, site.done) == ("", [])
    list(rolling_restart(site, ["a"], site.restart, SHORT))
    assert site.done == ["drain a", "restart a", "resume a"]
