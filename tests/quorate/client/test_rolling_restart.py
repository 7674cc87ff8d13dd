"""A rolling restart touches one peer at a time, and stops at the first trouble."""

from typing import Any

import pytest

from quorate.client.rolling_restart import RestartTimeouts, RollingRestartError, View, rolling_restart

SHORT = RestartTimeouts(drain_s=1.0, ready_s=0.3)


class FakeRestartCluster:
    """Three peers, `b` leads. `broken`: who does not come back; `deaf`: whose restart does nothing."""

    def __init__(self, broken: str = "", deaf: str = "") -> None:
        self.members: dict[str, dict[str, Any]] = {
            peer: {"id": peer, "http": f"http://{peer}:1", "incarnation": 1} for peer in "abc"
        }
        self.leader = "b"
        self.done: list[str] = []
        self._broken = broken
        self._deaf = deaf

    def view(self) -> View:
        return {"peers": [dict(member) for member in self.members.values()], "leader": self.leader}

    def view_of(self, http: str) -> View:
        peer = http[7]
        role = "leader" if peer == self.leader else "follower"
        ready = peer != self._broken or self.members[peer]["incarnation"] == 1
        return {"peer": peer, "ready": ready, "role": role, "commit_index": 5_000, "applied_index": 4_990}

    def drain(self, peer: str, within_s: float) -> None:
        assert within_s == SHORT.drain_s
        self.done.append(f"drain {peer}")
        if peer == self.leader:
            self.leader = "a"

    def resume(self, peer: str) -> None:
        self.done.append(f"resume {peer}")

    def restart(self, peer: str, http: str) -> None:
        assert http == f"http://{peer}:1"
        self.done.append(f"restart {peer}")
        if peer != self._deaf:
            self.members[peer]["incarnation"] += 1


def test_each_is_drained_restarted_and_resumed_in_turn_and_the_leader_comes_last() -> None:
    site = FakeRestartCluster()
    told = list(rolling_restart(site, [], site.restart, SHORT))
    assert site.done == [f"{what} {peer}" for peer in "acb" for what in ("drain", "restart", "resume")]
    assert told == [(peer, now) for peer in "acb" for now in ("drained", "restarting", "back")]


@pytest.mark.parametrize(
    ("site", "why"),
    [(FakeRestartCluster(broken="a"), "a is not ready"), (FakeRestartCluster(deaf="a"), "a has not been restarted")],
)
def test_who_does_not_come_back_stays_drained_and_no_other_is_touched(site: FakeRestartCluster, why: str) -> None:
    with pytest.raises(RollingRestartError, match=why) as halted:
        list(rolling_restart(site, [], site.restart, SHORT))
    assert halted.value.drained == "a"
    assert site.done == ["drain a", "restart a"]


def test_nobody_is_touched_while_another_is_away() -> None:
    site = FakeRestartCluster()
    site.members["c"]["http"] = None
    with pytest.raises(RollingRestartError, match="c is away") as halted:
        list(rolling_restart(site, ["a"], site.restart, SHORT))
    assert (halted.value.drained, site.done) == ("", [])


def test_only_the_peers_asked_for_are_restarted_and_each_has_to_exist() -> None:
    site = FakeRestartCluster()
    list(rolling_restart(site, ["c"], site.restart, SHORT))
    assert site.done == ["drain c", "restart c", "resume c"]
    with pytest.raises(RollingRestartError, match="no peer 'z'; there are a, b, c"):
        list(rolling_restart(site, ["z"], site.restart, SHORT))
