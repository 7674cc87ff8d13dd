"""Tests for placement constraints and resource accounting."""

from random import Random
from typing import Any

import pytest

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import Claim, CloseSession, OpenSession, PeerDescriptor, UpdateSession
from quorate.scheduling.model.options import Constraint, TaskOptions
from quorate.scheduling.model.task import State
from tests.consensus.fsm.harness import TTL_MS, LogHarness, content, copy_of, id_of, new, ready_head

IN_EU = (Constraint("region", "=", ("eu",)),)
PEERS = ("a", "b", "c")
IN_THE_EU = ("a", "b")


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


class Traffic:
    """Generates random tasks with resource requirements, and random peer events such as joins, updates and crashes."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.log = LogHarness()
        self.last = 0
        self.granted = 0
        self.totals: dict[str, dict[str, int]] = {peer: {} for peer in PEERS}
        self.incarnations = dict.fromkeys(PEERS, 1)
        frequent = [self.submit] * 2 + [self.claim] * 5 + [self.finish] * 3
        self.steps = [*frequent, self.leave, self.describe, self.renew, self.die]

    def step(self) -> None:
        self.rng.choice(self.steps)(self.rng.choice(PEERS))

    def submit(self, _peer: str) -> None:
        self.last += 1
        requires = {name: self.rng.choice((0, 500, 1_000, 3_000)) for name in self.rng.sample("xyz", 2)}
        self.log.submit(new(self.last, options=TaskOptions(requires=requires, where=self.rng.choice(((), IN_EU)))))

    def claim(self, peer: str) -> None:
        ready = ready_head(self.log.machine, ("h",), 5)
        before = dict(self.log.machine.held_by(peer))
        claims = tuple([(task.id, task.attempt) for task in ready])
        self.log.do(Claim(peer, self.incarnations[peer], claims), peer, self.incarnations[peer])
        after = self.log.machine.held_by(peer)
        for name, amount in after.items():
            assert amount == before.get(name, 0) or amount <= self.totals[peer].get(name, 0)
        self.granted += after != before

    def finish(self, _peer: str) -> None:
        running = sorted(task.seq for peer in PEERS for task in self.log.machine.running_on(peer))
        if running:
            self.log.succeed(self.rng.choice(running))  # Task numbers equal sequence numbers here.

    def leave(self, peer: str) -> None:
        self.log.do(CloseSession(peer, self.incarnations[peer]), peer, self.incarnations[peer])

    def renew(self, peer: str) -> None:
        self.log.renew(peer)
        self.log.do(UpdateSession(peer, self.incarnations[peer], 10), peer, self.incarnations[peer])

    def die(self, peer: str) -> None:
        self.incarnations[peer] += 1
        self.describe(peer)

    def describe(self, peer: str) -> None:
        self.totals[peer] = {name: self.rng.choice((1_000, 4_000)) for name in self.rng.sample("xyz", 2)}
        descriptor = info(resources=self.totals[peer], region="eu" if peer in IN_THE_EU else "us")
        self.log.done(OpenSession(peer, self.incarnations[peer], TTL_MS, descriptor), peer, self.incarnations[peer])


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", range(6))
def test_tracked_resource_usage_equals_sum_over_running_tasks_after_random_commands(seed: int) -> None:
    traffic, other = Traffic(seed), StateMachine()
    log = traffic.log
    for step in range(400):
        traffic.step()
        for index in range(other.index, len(log.entries)):
            other.apply(index + 1, 1, log.entries[index])
        if step % 25 == 0:
            other = copy_of(log.machine, 300)
        for peer in PEERS:
            assert log.machine.held_by(peer) == recounted(log.machine, peer) == other.held_by(peer)
    assert other.dump() == log.machine.dump()
    assert traffic.granted > 10, "too few grants for a meaningful test"


def recounted(machine: StateMachine, peer: str) -> dict[str, int]:
    held: dict[str, int] = {}
    for task in machine.running_on(peer):
        assert task.options is not None
        assert peer in IN_THE_EU or not task.options.where, "a placement constraint was violated"
        for name, amount in task.options.requires.items():
            held[name] = held.get(name, 0) + amount
    return {name: amount for name, amount in held.items() if amount}
