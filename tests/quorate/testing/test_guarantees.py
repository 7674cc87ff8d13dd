"""Tests that the fixture's invariant checks detect bugs in the cluster, and accept whatever an application does."""

import contextlib
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

import quorate
from quorate.netsim.checkers import APPLICATION_CHECKERS
from quorate.netsim.checkers.placement import RolloutsEnforced
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.workers import HANDLER
from quorate.testing import Cluster
from tests.mutation.mutants import scheduler

FAILURES: dict[str, Callable[[], Exception]] = {
    "error": ValueError,
    "subclass": ConnectionResetError,
    "fail": quorate.Fail,
    "retry_after": lambda: quorate.RetryAfter(0.3),
    "snooze": lambda: quorate.Snooze(0.3),
}
BEHAVIORS = [*FAILURES, "succeed", "succeed", "sleep", "stage", "checkpoint", "large_checkpoint", "lock"]


@quorate.task("mixed.act")
def act(behavior: str) -> str:
    context = quorate.current()
    if behavior == "large_checkpoint":
        with contextlib.suppress(quorate.QuorateError, ValueError):
            context.checkpoint("x" * 300_000)
    if behavior == "checkpoint":
        context.checkpoint(context.attempt)
    context.sleep(3 if behavior == "sleep" else 0.1)
    if behavior == "stage":
        context.submit(act, "succeed")
        context.event("staged")
        context.put("last", context.task)
    if behavior == "lock":
        with context.lock("shared"):
            context.sleep(0.2)
    if context.attempt <= 3 and behavior in (*FAILURES, "checkpoint", "large_checkpoint"):
        raise FAILURES.get(behavior, ValueError)()
    return behavior


class Application:
    """Uses the client's operations in random combinations."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.random = cluster.random
        self.tasks: list[str] = [cluster.submit(act, "succeed").id]

    def request(self) -> dict[str, Any]:
        choice = self.random.choice
        options: list[dict[str, Any]] = [
            {"retry": quorate.Retry(max=choice([0, 1, 4]), schedule=(0.2,), on=choice([(), ("OSError",)]))},
            {"timeout": 1},
            {"total_timeout": 2},
            {"deadline": self.cluster.wall_time + timedelta(seconds=choice([-1, 2])), "at_deadline": "cancel"},
            {"delay": 1},
            {"on_failure": act.request(choice(BEHAVIORS))},
            {"throttle": {"key": "shared", "running": choice([1, 2])}},
            {"throttle": {"key": "shared", "starts": choice([1, 3]), "per": choice([1, 4])}},
            {"throttle": {"key": "constant", "running": 2, "starts": 3, "per": 1}},
            {"prefer": {"region": "elsewhere"}},
        ]
        chosen = {name: value for option in self.random.sample(options, 3) for name, value in option.items()}
        return act.options(**chosen).request(choice(BEHAVIORS))

    def submit(self) -> None:
        choice = self.random.choice
        options: list[dict[str, Any]] = [
            {},
            {"held": True},
            {"key": choice("ab")},
            {"unique_key": choice("ab")},
            {"after": [choice(self.tasks)], "on_dependency_failure": choice(["fail", "run"])},
            {"handler": "mixed.unknown", "allow_unknown_handler": True},
            {"requires": {"gpu": 1}},
        ]
        self.tasks.append(self.cluster.submit(self.request() | choice(options)).id)

    def step(self) -> None:
        cluster, choice = self.cluster, self.random.choice
        task = choice(self.tasks[-12:])
        operations: list[Callable[[], object]] = [
            *[self.submit] * 6,
            lambda: cluster.cancel(task),
            lambda: cluster.ready(task),
            lambda: cluster.retry(task),
            lambda: cluster.bulk.retry(state="failed"),
            lambda: cluster.bulk.purge(state=choice(["failed", "cancelled", "succeeded"])),
            lambda: cluster.pause("handler", "mixed.act"),
            *[lambda: cluster.resume("handler", "mixed.act")] * 2,
            lambda: cluster.namespaces.set("default", running=choice([2, 50]), live=choice([10, 500])),
            lambda: cluster.election("primary").campaign(wait=0).release(),
        ]
        with contextlib.suppress(quorate.RequestRejectedError, quorate.OutcomeUnknownError, quorate.ConnectError):
            choice(operations)()
        cluster.run(0.3)


@pytest.mark.slow
@pytest.mark.quorate(seeds=6)
def test_random_use_of_client_causes_no_false_violation(cluster: Cluster) -> None:
    cluster.register(act)
    application = Application(cluster)
    if cluster.seed % 2:
        cluster.chaos(20)
    for _ in range(80):
        application.step()
    assert len(application.tasks) > 10
    cluster.check()


def test_task_that_starts_while_paused_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    scheduler.ignore_pauses(monkeypatch)
    with Cluster() as cluster:
        cluster.pause("handler", "builtin.noop")
        with pytest.raises(Violation, match="pauses_enforced"):
            cluster.options(strategy="spread").submit("builtin.noop").result(5)


def test_rollout_checker_accepts_deleted_and_unrelated_rollouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.testing.guarantees.APPLICATION_CHECKERS", (*APPLICATION_CHECKERS, RolloutsEnforced))
    with Cluster() as cluster:
        cluster.register(quorate.task(HANDLER)(lambda: 1 / 0))
        cluster.rollouts.start(HANDLER, kind="flag", percent=100)
        cluster.rollouts.delete(HANDLER)
        cluster.rollouts.start("beta", kind="flag", percent=100)
        assert isinstance(cluster.submit(HANDLER).exception(), quorate.TaskFailedError)
        cluster.check()
