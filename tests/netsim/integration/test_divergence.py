"""Detection of a diverged state, the quarantine, and the ways out of it."""

from typing import Any

import pytest
from msgspec.structs import replace

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.lifecycle import transitions
from quorate.consensus.fsm.resources.builds import rank_build
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Done
from quorate.consensus.raft import compaction
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.backups import recover_host
from quorate.netsim.world.releases import CURRENT_RELEASE, NEXT_RELEASE
from quorate.netsim.world.world import World
from tests.netsim.cluster import running, submit, wait_for_reply


class Cluster:
    """Three peers. While `is_faulty` is set, those that run the next release record finished tasks wrongly."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.world = World(5, conditions=Conditions(snapshot_entries=20, keep_entries=5))
        self.is_faulty = False
        apply, encode = Peer.apply, vars(transitions)["encode"]

        def encode_wrongly(value: Any) -> bytes:
            return bytes(encode(replace(value, detail="wrong") if hasattr(value, "detail") else value))

        def apply_with_release(peer: Peer, index: int, term: int, entry: bytes) -> None:
            with patch.context() as inner:
                if self.is_faulty and self.world.hosts[peer.id].release == NEXT_RELEASE:
                    inner.setattr(transitions, "encode", encode_wrongly)
                apply(peer, index, term, entry)

        patch.setattr(Peer, "apply", apply_with_release)
        for peer in self.world.ids:
            self.world.start(peer)
        self.world.run(3.0)

    def install(self, peers: str, release: int) -> None:
        for peer in peers:
            self.world.install(peer, release)
            self.world.start(peer)
            self.world.run(3.0)

    def write(self, peer: str, count: int = 1) -> None:
        for _ in range(count):
            reply = submit(self.world, peer)
            wait_for_reply(self.world, reply)
            assert isinstance(reply.outcome, Done)
        self.world.run(1.0)

    def machine(self, peer: str) -> StateMachine:
        return running(self.world, peer).machine

    def corrupt(self, peer: str, amount: int) -> None:
        self.machine(peer)._store.now.failures += amount

    def quarantined(self) -> str:
        return "".join(peer.id for peer in self.world.live_peers() if peer.status().quarantined)

    def diverge_while_old_peer_is_down(self) -> None:
        self.install("bc", NEXT_RELEASE)
        self.world.kill("a")
        self.world.run(3.0)
        self.is_faulty = True
        self.write("b", 15)

    def recover(self, peer: str) -> None:
        """Stop all peers, and force a new cluster on one that runs the current release."""
        for live in self.world.live_peers():
            self.world.kill(live.id)
        self.world.install(peer, CURRENT_RELEASE)
        recover_host(self.world, peer)
        self.install(peer, CURRENT_RELEASE)

    def assert_healthy(self) -> None:
        assert all(peer.status().ready for peer in self.world.live_peers())
        assert len({self.machine(peer).state_hash for peer in "abc"}) == 1
        first, *others = [host.history.read_page(0, 1_000, 1 << 20).rows for host in self.world.hosts.values()]
        assert others == [first, first]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    return Cluster(monkeypatch)


def test_builds_are_ordered_by_release_and_then_by_first_use() -> None:
    history = ["0.10.0+a", "0.9.0+z", "0.9.0+b"]
    ordered = sorted(["0.9.0+a", *history], key=lambda build: rank_build(build, history))
    assert ordered == ["0.9.0+z", "0.9.0+b", "0.9.0+a", "0.10.0+a"]


def test_minority_of_the_same_build_is_quarantined_in_a_quiet_cluster_until_it_is_wiped(cluster: Cluster) -> None:
    cluster.corrupt("b", 1)
    cluster.write("a")
    cluster.world.run(2.0)
    assert cluster.quarantined() == "b"
    cluster.install("b", CURRENT_RELEASE)
    assert "differs from the majority's" in running(cluster.world, "b").status().checks["state"].detail
    cluster.world.wipe("b")
    cluster.install("b", CURRENT_RELEASE)
    cluster.assert_healthy()


def test_all_peers_are_quarantined_if_no_majority_agrees(cluster: Cluster) -> None:
    cluster.corrupt("b", 1)
    cluster.corrupt("c", 2)
    submit(cluster.world, "a")
    cluster.world.run(3.0)
    assert cluster.quarantined() == "abc"


def test_peer_that_was_rolled_back_after_a_complete_upgrade_is_the_reference(cluster: Cluster) -> None:
    cluster.install("abc", NEXT_RELEASE)
    cluster.install("c", CURRENT_RELEASE)
    cluster.is_faulty = True
    cluster.write("c")
    assert cluster.quarantined() == "ab"


def test_peer_that_omits_only_history_rows_is_quarantined(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.install("c", NEXT_RELEASE)
    store = cluster.machine("c")._store
    monkeypatch.setattr(store, "end_entry", lambda: store.output.ended.clear())  # noqa: PLW0108 - it is replaced
    cluster.write("a")
    assert cluster.quarantined() == "c"
    cluster.install("c", CURRENT_RELEASE)
    cluster.assert_healthy()


def test_upgraded_minority_waits_however_long_the_older_voters_lag(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.install("c", NEXT_RELEASE)
    cluster.is_faulty = True
    with monkeypatch.context() as stall:
        for peer in "ab":
            stall.setattr(running(cluster.world, peer).replica.backfill, "can_apply", lambda: False)
        reply = submit(cluster.world, "c")
        cluster.world.run(4.0)
        assert not isinstance(reply.outcome, Done)
    cluster.world.run(1.0)
    assert cluster.quarantined() == "c"


def test_upgraded_peer_waits_for_a_hash_that_a_restarted_reference_lacks(cluster: Cluster) -> None:
    cluster.install("c", NEXT_RELEASE)
    world = cluster.world
    submit(world, "a")  # A replay hashes the first entry of each second, so the faulty entry must be a later one.
    assert world.run_until(lambda: cluster.machine("c").end_seq == 1, 1.0)
    cluster.is_faulty, first_faulty = True, cluster.machine("c").index + 1
    with pytest.MonkeyPatch.context() as stall:
        for peer in "ab":
            stall.setattr(running(world, peer).replica.divergence, "_report", lambda _peers: None)
        for _ in range(2):  # It also hashes its last entry.
            submit(world, "a")
            world.run(0.15)
        world.kill("b")
        world.start("b")
        world.run(0.3)
    world.run(1.0)
    assert (cluster.quarantined(), cluster.machine("c").index) == ("c", first_faulty)


def test_upgraded_minority_replays_its_log_without_the_older_voters(cluster: Cluster) -> None:
    cluster.install("c", NEXT_RELEASE)
    cluster.write("c", 2)
    applied = cluster.machine("c").index
    for peer in "cab":
        cluster.world.kill(peer)
    cluster.install("c", NEXT_RELEASE)
    assert cluster.world.run_until(lambda: cluster.machine("c").index == applied, 10.0)


def test_upgraded_peers_continue_with_their_sessions_if_the_old_peer_freezes(cluster: Cluster) -> None:
    cluster.install("bc", NEXT_RELEASE)
    opened = cluster.machine("b").sessions["b"].opened_index
    cluster.world.freeze("a")
    cluster.write("b", 3)
    assert cluster.machine("b").sessions["b"].opened_index == opened
    cluster.world.thaw("a")
    cluster.world.run(3.0)
    cluster.is_faulty = True
    ended = cluster.machine("a").end_seq
    cluster.write("a")
    assert cluster.quarantined() == "bc"
    assert cluster.world.hosts["b"].history.last_end() == ended, "the peer waits for its reference again"


def test_rollback_rebuilds_state_and_history_that_diverged_while_the_old_peer_was_down(cluster: Cluster) -> None:
    cluster.diverge_while_old_peer_is_down()
    cluster.install("a", CURRENT_RELEASE)
    assert cluster.quarantined() == "bc"
    cluster.write("a")
    for _ in range(2):  # The second start verifies the digests that have replaced those of the faulty release.
        cluster.install("bc", CURRENT_RELEASE)
        cluster.assert_healthy()
    assert cluster.machine("b").end_seq == 16


def test_forced_recovery_rebuilds_the_state_and_history_of_a_faulty_release(cluster: Cluster) -> None:
    cluster.diverge_while_old_peer_is_down()
    cluster.install("a", CURRENT_RELEASE)
    expected = cluster.world.hosts["a"].history.read_page(0, 1_000, 1 << 20).rows
    cluster.recover("b")
    cluster.install("b", CURRENT_RELEASE)
    assert cluster.world.hosts["b"].history.read_page(0, 1_000, 1 << 20).rows == expected
    cluster.write("b")


def test_forced_recovery_ends_a_quarantine_among_equal_builds(cluster: Cluster) -> None:
    cluster.corrupt("b", 1)
    cluster.corrupt("c", 2)
    submit(cluster.world, "a")
    cluster.world.run(3.0)
    cluster.recover("b")
    cluster.write("b")


def test_rollback_stays_quarantined_if_its_snapshot_has_diverged(cluster: Cluster) -> None:
    cluster.diverge_while_old_peer_is_down()
    follower = next(peer for peer in cluster.world.live_peers() if not peer.raft.leading)
    follower.raft.compaction.request_snapshot()
    cluster.install("abc", CURRENT_RELEASE)
    assert cluster.quarantined() == follower.id
    assert "does not reach the expected state" in running(cluster.world, follower.id).status().quarantined


@pytest.mark.slow
def test_quarantined_peer_can_be_rolled_back_after_it_has_received_a_snapshot(cluster: Cluster) -> None:
    cluster.install("c", NEXT_RELEASE)
    cluster.is_faulty = True
    cluster.write("a")
    cluster.world.kill("c")
    cluster.write("a", 20)
    cluster.install("c", NEXT_RELEASE)
    assert running(cluster.world, "c").raft.counters.snapshots_installed == 1
    assert cluster.quarantined() == "c"
    cluster.install("c", CURRENT_RELEASE)
    cluster.assert_healthy()


@pytest.mark.slow
def test_log_of_quarantined_peer_is_bounded(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compaction, "MAX_POSTPONED_ENTRIES", 5)
    cluster.install("c", NEXT_RELEASE)
    cluster.is_faulty = True
    cluster.write("a", 40)
    assert running(cluster.world, "c").raft.last_index < 30 < cluster.machine("a").index
    cluster.install("c", CURRENT_RELEASE)
    cluster.assert_healthy()


def test_peer_can_be_rolled_back_if_a_crash_has_lost_its_quarantine_record(cluster: Cluster) -> None:
    cluster.install("c", NEXT_RELEASE)
    cluster.is_faulty = True
    cluster.write("a")
    running(cluster.world, "c").raft.eligibility.update(quarantine=None)
    cluster.world.run(1.0)
    cluster.install("c", CURRENT_RELEASE)
    cluster.assert_healthy()
