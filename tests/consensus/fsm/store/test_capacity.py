"""Tests for placement constraints and resource accounting."""

from typing import Any

from quorate.consensus.protocol.commands import Claim, CloseSession, OpenSession, PeerDescriptor
from quorate.scheduling.model.options import Constraint, TaskOptions
from quorate.scheduling.model.task import State
from tests.consensus.fsm.harness import TTL_MS, LogHarness, content, copy_of, id_of, new

IN_EU = (Constraint("region", "=", ("eu",)),)


def info(**overrides: Any) -> PeerDescriptor:
    return PeerDescriptor("", overrides.pop("slots", 10), ("h",), **overrides)


def open_peer(log: LogHarness, peer: str, **overrides: Any) -> None:
    log.done(OpenSession(peer, 1, TTL_MS, info(**overrides)), peer)


def claim(log: LogHarness, number: int, peer: str) -> bool:
    """Try to claim a task and return whether it was granted. Assert that a denied claim changes nothing."""
    before = content(log.machine)
    (fence,) = log.done(Claim(peer, 1, ((id_of(number), log.task(number).attempt),)), peer)
    if not fence:
        assert content(log.machine) == before
    return bool(fence)


def reason(log: LogHarness, number: int) -> str:
    return log.machine.blocking_reason(log.task(number))


def test_peer_cannot_claim_task_that_exceeds_its_free_resources() -> None:
    log = LogHarness()
    open_peer(log, "a", resources={"cpu": 4_000, "gpu": 1_000})
    log.submit(*[new(n, options=TaskOptions(requires={"cpu": 1_500})) for n in (1, 2, 3)])
    assert [claim(log, n, "a") for n in (1, 2, 3)] == [True, True, False]
    assert log.machine.held_by("a") == {"cpu": 3_000}
    assert reason(log, 3) == "no_free_peer"
    log.succeed(1)
    assert reason(log, 3) == ""
    assert claim(log, 3, "a")


def test_task_needs_and_frees_each_of_its_resources() -> None:
    log = LogHarness()
    open_peer(log, "a", resources={"cpu": 4_000, "gpu": 1_000})
    log.submit(*[new(n, options=TaskOptions(requires={"cpu": 500, "gpu": 1_000, "disk": 0})) for n in (1, 2)])
    assert [claim(log, n, "a") for n in (1, 2)] == [True, False]
    assert log.machine.held_by("a") == copy_of(log.machine).held_by("a") == {"cpu": 500, "gpu": 1_000}
    log.succeed(1)
    assert log.machine.held_by("a") == {}


def test_peer_cannot_claim_task_whose_placement_constraints_it_does_not_meet() -> None:
    log = LogHarness()
    open_peer(log, "a", region="us")
    log.submit(new(1, options=TaskOptions(where=IN_EU)))
    assert not claim(log, 1, "a")
    assert reason(log, 1) == "no_suitable_peer"
    open_peer(log, "b", region="eu")
    assert reason(log, 1) == "", "the task is eligible once a suitable peer joins"
    assert not claim(log, 1, "a")
    assert claim(log, 1, "b")


def test_oversized_task_has_no_suitable_peer() -> None:
    log = LogHarness()
    open_peer(log, "a", resources={"gpu": 1_000})
    log.submit(new(1, options=TaskOptions(requires={"gpu": 2_000})), new(2, handler="unknown"))
    assert (reason(log, 1), reason(log, 2)) == ("no_suitable_peer", "no_suitable_peer")


def test_reducing_peer_capacity_does_not_stop_its_running_tasks() -> None:
    log = LogHarness()
    open_peer(log, "a", resources={"cpu": 4_000})
    log.submit(*[new(n, options=TaskOptions(requires={"cpu": 2_000})) for n in (1, 2, 3)])
    assert claim(log, 1, "a")
    assert claim(log, 2, "a")
    open_peer(log, "a", resources={"cpu": 2_000})
    assert (log.state(1), log.state(2)) == (State.RUNNING, State.RUNNING)
    log.succeed(1)
    assert not claim(log, 3, "a"), "task 2 still uses all of the capacity"
    log.succeed(2)
    assert claim(log, 3, "a")


def test_closing_session_frees_resources() -> None:
    log = LogHarness()
    open_peer(log, "a", resources={"cpu": 1_000})
    log.submit(new(1, options=TaskOptions(requires={"cpu": 1_000})))
    assert claim(log, 1, "a")
    log.done(CloseSession("a", 1), "a")
    assert log.machine.held_by("a") == {}
    open_peer(log, "a", resources={"cpu": 1_000})
    assert claim(log, 1, "a")
