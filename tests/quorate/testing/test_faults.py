"""Tests for fault injection in a simulated cluster."""

import pytest

import quorate
from quorate.testing import Cluster, Effect, PeerDied
from tests.quorate.testing import shop


def test_attempt_on_killed_peer_reruns_elsewhere_with_higher_fencing_token(cluster: Cluster) -> None:
    unwound: list[str] = []

    @quorate.task("t.charge")
    def charge() -> int:
        try:
            cluster.effect("charge")
            quorate.current().sleep(3)
        except PeerDied:
            unwound.append("died")
            raise
        return quorate.current().raw_fence

    cluster.register(charge)
    cluster.when("charge", lambda effect: cluster.kill(effect.peer))
    fence = cluster.submit(charge).result()
    first, second = cluster.effects("charge")
    assert first.peer != second.peer
    assert (first.attempt, second.attempt) == (1, 2)
    assert first.fence < second.fence == fence
    assert unwound == ["died"]


def test_killed_handler_cannot_record_side_effects_from_its_finally_block(cluster: Cluster) -> None:
    @quorate.task("t.stubborn")
    def stubborn() -> None:
        try:
            cluster.effect("started")
            quorate.current().sleep(3)
        finally:
            cluster.effect("ended")

    cluster.register(stubborn)
    cluster.when("started", lambda effect: cluster.kill(effect.peer))
    cluster.submit(stubborn).result()
    assert [effect.attempt for effect in cluster.effects("ended")] == [2]


def test_in_flight_external_call_completes_after_crash(cluster: Cluster) -> None:
    cluster.latency = (1.0, 1.0)

    @quorate.task("t.send")
    def send() -> None:
        cluster.effect("sent")

    cluster.register(send)
    handle = cluster.submit(send)
    cluster.run(0.5)
    peer = handle.info().peer
    assert peer is not None
    cluster.kill(peer)
    cluster.run(1)
    assert [effect.attempt for effect in cluster.effects("sent")] == [1]
    assert cluster.now < 4, "nobody else has run it yet"


def test_task_of_frozen_peer_reruns_elsewhere_and_old_attempt_is_asked_to_stop_after_freeze(cluster: Cluster) -> None:
    seen: list[tuple[int, str]] = []

    @quorate.task("t.hold")
    def hold() -> int:
        context = quorate.current()
        cluster.effect("started")
        context.sleep(2)
        seen.append((context.attempt, context.lost.reason or context.cancelled.reason))
        return context.attempt

    cluster.register(hold)
    cluster.when("started", lambda effect: cluster.freeze(effect.peer, for_s=30))
    handle = cluster.submit(hold)
    assert handle.result() == 2
    assert seen == [(2, "")]
    cluster.run(30)
    assert [attempt for attempt, _ in seen] == [2, 1]
    assert seen[1][1] in {"lost", "cancelled"}
    assert handle.result() == 2


def test_task_on_partitioned_peer_is_asked_to_stop_and_is_rerun_by_the_majority(cluster: Cluster) -> None:
    reasons: list[str] = []

    @quorate.task("t.watch")
    def watch() -> int:
        context = quorate.current()
        cluster.effect("started")
        if context.attempt == 1 and context.lost.wait(60):
            reasons.append(context.lost.reason)
        return context.attempt

    cluster.register(watch)
    cluster.when("started", lambda effect: cluster.partition(effect.peer, for_s=20))
    assert cluster.submit(watch).result() == 2
    assert reasons == ["lost"]


def test_injected_fault_can_be_ended_by_context_manager_or_by_timer_or_by_calling_heal(cluster: Cluster) -> None:
    cluster.run(0)
    leader = cluster.leader
    with cluster.partition(leader) as partition:
        cluster.run(3)
        assert cluster.leader != leader
    assert partition.is_over
    frozen = cluster.freeze("a", for_s=2)
    over = [frozen.is_over]
    cluster.run(2.5)
    assert [*over, frozen.is_over] == [False, True]
    cluster.kill("a", "b")
    cluster.restart("a")
    cluster.run(3)
    cluster.heal()
    cluster.run(1)
    assert cluster.leader


def test_accepted_tasks_survive_power_loss_on_all_peers(cluster: Cluster) -> None:
    cluster.register(shop)
    handles = [cluster.submit(shop.wait, 1.0 + n / 10) for n in range(5)]
    cluster.lose_power(*cluster.peers)
    cluster.run(2)
    cluster.restart(*cluster.peers)
    assert [handle.result() for handle in handles] == [1.0, 1.1, 1.2, 1.3, 1.4]


def test_submit_without_quorum_raises_instead_of_hanging(cluster: Cluster) -> None:
    cluster.register(shop)
    cluster.run(0)
    with (
        cluster.kill("a", "b"),
        pytest.raises((quorate.NoQuorumError, quorate.ConnectError, quorate.OutcomeUnknownError)),
    ):
        cluster.submit(shop.double, 1)
    cluster.kill("c")
    with pytest.raises(quorate.ConnectError):
        cluster.via("c").submit(shop.double, 1)


def test_via_option_submits_task_through_the_given_peer(cluster: Cluster) -> None:
    cluster.register(shop)
    for peer in cluster.peers:
        cluster.run(1)  # Every peer learns that the cluster is idle.
        handle: quorate.Handle[int] = cluster.via(peer).submit(shop.double, 4)
        assert handle.result() == 8
        assert handle.info().peer == peer, "an idle peer runs the tasks that it accepts"


@pytest.mark.exhaustive
@pytest.mark.quorate(seeds=5)
def test_all_tasks_finish_after_heal_method_stops_random_fault_injection(cluster: Cluster) -> None:
    cluster.register(shop)
    handles = [cluster.submit(shop.wait, 2.0) for _ in range(6)]
    cluster.chaos(15)
    cluster.run(15)
    cluster.heal()
    healed = cluster.now
    assert [handle.result() for handle in handles] == [2.0] * 6
    cluster.run(20)
    late = [line for line in cluster.transcript().splitlines() if "fault:" in line and float(line.split()[0]) > healed]
    assert not late


def test_callback_registered_for_a_side_effect_runs_only_on_its_first_occurrence(cluster: Cluster) -> None:
    seen: list[Effect] = []

    @quorate.task("t.twice")
    def twice() -> None:
        cluster.effect("write", n=1)
        cluster.effect("write", n=2)

    cluster.register(twice)
    cluster.when("write", seen.append)
    cluster.submit(twice).result()
    assert [effect.data for effect in seen] == [{"n": 1}]
    assert seen == cluster.effects("write", n=1)
    assert len(cluster.effects("write")) == len(cluster.effects()) == 2


def test_transcript_marks_stale_result_as_rejected(cluster: Cluster) -> None:
    @quorate.task("t.slow")
    def slow() -> None:
        cluster.effect("started")
        quorate.current().sleep(1)

    cluster.register(slow)
    cluster.when("started", lambda effect: cluster.freeze(effect.peer, for_s=20))
    cluster.options(key="s-1").submit(slow).result()
    cluster.run(30)
    first, second = [line.split("  ", 1)[1] for line in cluster.transcript().splitlines() if " reports t.slow" in line]
    assert first.endswith("(fence 2): succeeded")
    assert second.endswith("(fence 1): succeeded, rejected: the task was reassigned with fence 2")
