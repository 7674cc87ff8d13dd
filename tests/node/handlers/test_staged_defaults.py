"""A task that a handler submits by bare name is filled in as one that is submitted over HTTP."""

import msgspec
import pytest

import quorate
from quorate.consensus.protocol.handler_rpc import DefaultsReply, GetDefaults, RpcRequest, RpcResponse
from quorate.context import InvalidEffectError
from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import StagingSettings
from quorate.scheduling.model import ulid
from quorate.scheduling.model.configs import TaskConfig, TaskConfigRecord
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.task import Attempt, NewTask, Retry
from quorate.testing import Cluster
from tests.node.workers.harness import make_attempt, pool_harness, value_of

DECLARED = Declaration("h", retry=Retry(3), timeout_ms=7_000, queue="slow", priority=4)
GENTLE = TaskConfigRecord("gentle", 9, TaskConfig(timeout_ms=2_000, retries=1, max_parallel=3), 0, "ann")
NAMESPACE_RETRY, CLUSTER_RETRY = Retry(5), Retry(8)


class DefaultsChannel:
    def __init__(
        self, declared: Declaration | None, retry: Retry | None, configured: TaskConfigRecord | None = None
    ) -> None:
        self.defaults = DefaultsReply(declared, retry, configured)
        self.requests: list[RpcRequest] = []

    def call(self, question: RpcRequest) -> RpcResponse:
        self.requests.append(question)
        return self.defaults


def stage_tasks(line: DefaultsChannel, *names: str, attempt: Attempt | None = None, **options: object) -> list[NewTask]:
    context = Context(attempt or make_attempt("t.add"), StagingSettings(retry=CLUSTER_RETRY))
    context.channel = line
    for name in names:
        context.submit(quorate.task(name)(_nothing).options(**options) if options else name)  # type: ignore[arg-type]  # drawn
    return list(context.staged)


def _nothing() -> None:
    """Stands for a handler that somebody else declares."""


def test_what_it_leaves_open_is_what_the_handler_declares_then_the_namespace_then_the_cluster() -> None:
    (task,) = stage_tasks(DefaultsChannel(DECLARED, NAMESPACE_RETRY), "h")
    assert (task.queue, task.priority, task.timeout_ms, task.retry) == ("slow", 4, 7_000, Retry(3))
    (task,) = stage_tasks(DefaultsChannel(None, NAMESPACE_RETRY), "h")
    assert (task.queue, task.priority, task.timeout_ms, task.retry) == ("default", 0, 300_000, NAMESPACE_RETRY)
    (task,) = stage_tasks(DefaultsChannel(None, None), "h")
    assert task.retry == CLUSTER_RETRY


def test_what_it_says_itself_goes_before() -> None:
    (task,) = stage_tasks(DefaultsChannel(DECLARED, None), "h", queue="fast", timeout=1.0)
    assert (task.queue, task.timeout_ms) == ("fast", 1_000)


def test_in_a_group_it_is_run_as_the_configuration_of_the_group_says() -> None:
    """Whatever becomes of that meanwhile: no version is recorded that could be refused with the attempt's result."""
    member = msgspec.structs.replace(make_attempt("t.add"), group=ulid.make(5, 5), mode="parallel", config="gentle")
    (task,) = stage_tasks(DefaultsChannel(None, None, GENTLE), "h", attempt=member)
    assert (task.timeout_ms, task.retry, task.options and task.options.config) == (2_000, Retry(1), "")


def test_a_configuration_that_it_names_is_applied_and_recorded_and_one_that_is_not_there_is_refused() -> None:
    (task,) = stage_tasks(DefaultsChannel(None, None, GENTLE), "h", config="gentle")
    assert (task.timeout_ms, task.retry) == (2_000, Retry(1))
    assert task.options is not None
    assert task.options.config == "gentle@9"
    with pytest.raises(InvalidEffectError, match="no configuration"):
        stage_tasks(DefaultsChannel(None, None), "h", config="gentle")


def test_the_peer_is_asked_once_for_all_that_is_alike() -> None:
    line = DefaultsChannel(DECLARED, None)
    assert len(stage_tasks(line, "h", "h", "g")) == 3
    assert line.requests == [GetDefaults("h", "shop", ""), GetDefaults("g", "shop", "")]


async def test_from_a_child_process_too() -> None:
    async with pool_harness() as watched:
        watched.pool.channel.listener = lambda _question, reply: reply(DefaultsReply(DECLARED, None, GENTLE))
        ending = await watched.run("t.stage_bare_isolated")
        value_of(ending)
        (task,) = ending.staged  # type: ignore[union-attr]  # `value_of` has looked
        assert (task.queue, task.retry) == ("slow", Retry(3))


def test_in_a_whole_cluster() -> None:
    def child() -> None:
        """Declared below."""

    def parent() -> str:
        return quorate.current().submit("defaults.child").id

    with Cluster(seed=3) as cluster:
        cluster.register(
            quorate.task("defaults.child", queue="slow", priority=7)(child), quorate.task("defaults.parent")(parent)
        )
        name = cluster.submit("defaults.parent").result()
        info = cluster._client.info(name)
        assert (info.queue, info.priority) == ("slow", 7)
