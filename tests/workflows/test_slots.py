"""A waiting workflow gives up its worker slot and its quota, and continues without a replay."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

import quorate
from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import Command, Pause, SetNamespace
from quorate.scheduling.model.breaker import BreakerRule
from quorate.testing import Cluster

pytestmark = pytest.mark.exhaustive

STAGED: list[int] = []
STARTS: list[str] = []


@quorate.task("slots.pause")
def pause(seconds: float = 0) -> int:
    quorate.current().sleep(seconds)
    return 1


@quorate.step
def tick(_number: int) -> None:
    pass


@quorate.workflow("slots.nest")
def nest(depth: int) -> int:
    return 1 + nest(depth - 1) if depth else pause()


@quorate.workflow("slots.chain")
def chain(steps: int, calls: int, seconds: float = 0) -> int:
    STARTS.append(quorate.current().task)
    for number in range(steps):
        tick(number)
    return sum(pause(seconds) for _ in range(calls))


@quorate.workflow("slots.fan_out")
def fan_out(count: int) -> int:
    return sum(quorate.gather([pause.submit() for _ in range(count)]))


@quorate.step
def stage(count: int) -> None:
    STAGED.append(count)
    for _ in range(count):
        pause.submit(5)


@quorate.workflow("slots.stager")
def stager(*counts: int) -> None:
    for count in counts:
        stage(count)


@quorate.workflow("slots.broken", breaker=BreakerRule(failures=2, percent=50, window_ms=60_000, open_ms=60_000))
def broken(is_refusal: bool) -> None:
    raise quorate.Fail("bad input") if is_refusal else ValueError("a bug")


@pytest.fixture
def site(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """One peer, with the number of slots that the test gives as the parameter."""
    for module in ("testing.cluster", "testing.workers"):
        monkeypatch.setattr(f"quorate.{module}.SLOTS", getattr(request, "param", 8))
    with Cluster(peers=1) as cluster:
        cluster.force_replays = False
        cluster.register(pause, nest, chain, fan_out, stager, broken)
        STAGED.clear()
        STARTS.clear()
        cluster.run(pause)
        yield cluster


def machine_of(site: Cluster) -> StateMachine:
    return site._replicas()[0].machine


def propose(site: Cluster, command: Command) -> None:
    peer, outcomes = site._replicas()[0], list[Any]()
    site._world.after(0, lambda: peer.propose(command, peer.now() + 5, lambda outcome, _: outcomes.append(outcome)))
    site.run_until(lambda: bool(outcomes))


@pytest.mark.parametrize("site", [1], indirect=True)
def test_nested_workflows_share_one_slot_without_delay(site: Cluster) -> None:
    started = site.now
    assert site.run(nest, 3) == 4
    assert site.now - started < 0.9


def test_workflow_gives_up_the_running_quota_to_its_child(site: Cluster) -> None:
    propose(site, SetNamespace("default", running=1))
    started = site.now
    assert site.run(chain, 32, 3) == 3
    assert site.now - started < 0.9


def test_call_takes_no_replay_and_an_entry_each_for_submission_suspension_and_result(site: Cluster) -> None:
    before, handle = machine_of(site).index, site.submit(chain, 0, 20)
    assert handle.result() == 20
    assert [handle.id] == STARTS
    assert machine_of(site).index - before <= 3 * 20 + 4


def test_woken_parent_is_claimed_in_the_entry_of_the_result(site: Cluster) -> None:
    handle = site.submit(chain, 0, 1, 5)
    site.run_until(lambda: site.info(handle.id).state == "blocked")
    before = machine_of(site).index
    assert handle.result() == 1
    assert machine_of(site).index - before == 2


@pytest.mark.parametrize("site", [1, 4], indirect=True)
def test_workflow_needs_no_replay_under_a_backlog(site: Cluster) -> None:
    handle = site.submit(chain, 3, 5, 0.02)
    site.submit_many([pause.request(0.05) for _ in range(20)])
    assert handle.result() == 5
    assert [handle.id] == STARTS


def test_draining_peer_finishes_parallel_steps_and_starts_no_more(site: Cluster) -> None:
    @quorate.step
    async def slow(seconds: float) -> None:
        site.effect("start")
        await asyncio.sleep(seconds)
        site.effect("end")

    async def branch(seconds: float) -> None:
        for _ in range(5):
            await slow(seconds)

    @quorate.workflow("slots.branches")
    async def branches() -> None:
        await asyncio.gather(branch(4), branch(2.9))

    site.register(branches)
    handle = site.submit(branches)
    site.run_until(lambda: len(site.effects("start")) == 2)
    propose(site, Pause("peer", "a", drain_ms=6_000))
    site.run_until(lambda: site.info(handle.id).state == "ready")
    assert len(site.effects("start")) == len(site.effects("end")) == 2
    handle.cancel(force=True)


def test_quota_delays_calls_instead_of_failing_them(site: Cluster) -> None:
    propose(site, SetNamespace("default", live=4))
    assert site.run(fan_out, 20) == 20


@pytest.mark.parametrize(("site", "is_cached"), [(1, True), (8, True), (8, False)], indirect=["site"])
def test_quota_delays_the_side_effects_of_a_step(site: Cluster, is_cached: bool) -> None:
    propose(site, SetNamespace("default", live=4))
    site.force_replays = not is_cached
    site.run(stager, 3, 2)
    assert (STAGED == [3, 2]) is is_cached
    with pytest.raises(quorate.TaskFailedError, match="rejected"):
        site.run(stager, 5)


def test_delayed_step_can_be_cancelled(site: Cluster) -> None:
    propose(site, SetNamespace("default", live=2))
    handle = site.submit(stager, 2)
    site.run(10)
    handle.cancel()
    assert isinstance(handle.exception(2), quorate.TaskCancelledError)


def test_workflows_that_fill_the_quota_still_finish(site: Cluster) -> None:
    propose(site, SetNamespace("default", live=4))
    handles = site.submit_many([nest.request(2), nest.request(1), fan_out.request(5), fan_out.request(3)])
    assert [handle.result(60) for handle in handles] == [3, 2, 5, 3]


def test_closed_namespace_delays_calls_with_a_backoff(site: Cluster) -> None:
    handle = site.submit(chain, 0, 2, 5)
    site.run(1)
    propose(site, SetNamespace("default", closed=True))
    site.run(600)
    assert "is closed" in site.why(handle.id).explanation
    assert handle.info().attempt < 50
    propose(site, SetNamespace("default"))
    assert handle.result(60) == 2


@pytest.mark.parametrize(("is_refusal", "is_open"), [(False, True), (True, False)])
def test_breaker_counts_the_errors_of_a_workflow_except_fail(site: Cluster, is_refusal: bool, is_open: bool) -> None:
    for _ in range(2):
        with pytest.raises(quorate.TaskFailedError):
            site.run(broken, is_refusal)
    assert (("handler", "slots.broken") in machine_of(site).breakers) is is_open
