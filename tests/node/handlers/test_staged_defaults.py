"""When a handler submits a task by handler name, the new task gets the same defaults as one submitted over HTTP."""

import pytest

import quorate
from quorate.consensus.protocol.handler_rpc import DefaultsReply, GetDefaults, RpcRequest, RpcResponse
from quorate.context import InvalidEffectError
from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import StagingSettings
from quorate.scheduling.model.configs import TaskConfig, TaskConfigRecord
from quorate.scheduling.model.declaration import ClusterDefaults, Declaration
from quorate.scheduling.model.task import Attempt, NewTask, Retry
from quorate.testing import Cluster
from tests.node.workers.harness import make_attempt, pool_harness, value_of

DECLARED = Declaration("h", retry=Retry(3), timeout_ms=7_000, queue="slow", priority=4)
GENTLE = TaskConfigRecord("gentle", 9, TaskConfig(timeout_ms=2_000, retries=1, max_parallel=3), 0, "ann")
NAMESPACE_RETRY, CLUSTER_RETRY = Retry(5), Retry(8)


class DefaultsLink:
    def __init__(
        self, declared: Declaration | None, retry: Retry | None, configured: TaskConfigRecord | None = None
    ) -> None:
        self.defaults = DefaultsReply(declared, retry, configured)
        self.requests: list[RpcRequest] = []

    def call(self, request: RpcRequest) -> RpcResponse:
        self.requests.append(request)
        return self.defaults


def stage_tasks(link: DefaultsLink, *names: str, attempt: Attempt | None = None, **options: object) -> list[NewTask]:
    context = Context(
        attempt or make_attempt("t.add"), StagingSettings(task_defaults=ClusterDefaults(retry=CLUSTER_RETRY))
    )
    context.link = link
    for name in names:
        context.submit(quorate.task(name)(_nothing).options(**options) if options else name)  # type: ignore[arg-type]  # Arbitrary options.
    return list(context.staged)


def _nothing() -> None:
    """Stand in for a handler that is declared on another peer."""


def test_defaults_come_from_handler_then_namespace_then_cluster() -> None:
    (task,) = stage_tasks(DefaultsLink(DECLARED, NAMESPACE_RETRY), "h")
    assert (task.queue, task.priority, task.timeout_ms, task.retry) == ("slow", 4, 7_000, Retry(3))
    (task,) = stage_tasks(DefaultsLink(None, NAMESPACE_RETRY), "h")
    assert (task.queue, task.priority, task.timeout_ms, task.retry) == ("default", 0, 300_000, NAMESPACE_RETRY)
    (task,) = stage_tasks(DefaultsLink(None, None), "h")
    assert task.retry == CLUSTER_RETRY


def test_explicit_options_override_defaults() -> None:
    (task,) = stage_tasks(DefaultsLink(DECLARED, None), "h", queue="fast", timeout=1.0)
    assert (task.queue, task.timeout_ms) == ("fast", 1_000)


def test_explicitly_named_task_config_must_exist_and_its_version_is_recorded() -> None:
    (task,) = stage_tasks(DefaultsLink(None, None, GENTLE), "h", config="gentle")
    assert (task.timeout_ms, task.retry) == (2_000, Retry(1))
    assert task.options is not None
    assert task.options.config == "gentle@9"
    with pytest.raises(InvalidEffectError, match=r"task config .* does not exist"):
        stage_tasks(DefaultsLink(None, None), "h", config="gentle")


def test_default_options_are_fetched_once_for_each_submitted_handler_name() -> None:
    link = DefaultsLink(DECLARED, None)
    assert len(stage_tasks(link, "h", "h", "g")) == 3
    assert link.requests == [GetDefaults("h", "shop", ""), GetDefaults("g", "shop", "")]


async def test_defaults_apply_in_child_process() -> None:
    async with pool_harness() as harness:
        harness.pool.request_listener = lambda _request, reply: reply(DefaultsReply(DECLARED, None, GENTLE))
        outcome = await harness.run("t.stage_bare_isolated")
        value_of(outcome)
        (task,) = outcome.staged  # type: ignore[union-attr]  # `value_of` asserted success.
        assert (task.queue, task.retry) == ("slow", Retry(3))


def test_defaults_apply_in_simulated_cluster() -> None:
    def child() -> None:
        """Do nothing. The test checks only this handler's declared options."""

    def parent() -> str:
        return quorate.current().submit("defaults.child").id

    with Cluster(seed=3) as cluster:
        cluster.register(
            quorate.task("defaults.child", queue="slow", priority=7)(child), quorate.task("defaults.parent")(parent)
        )
        name = cluster.submit("defaults.parent").result()
        info = cluster.task(name).info()
        assert (info.queue, info.priority) == ("slow", 7)
