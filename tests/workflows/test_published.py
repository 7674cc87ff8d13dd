"""Published state: when a value becomes visible, which values a replay may write, and how clients read them."""

import asyncio
import contextlib
import re
import uuid
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any

import pydantic
import pytest

import quorate
from quorate import PublishedValue, State
from quorate.scheduling.model.published import MAX_PUBLISHED_BYTES, MAX_PUBLISHED_NAMES
from quorate.testing import Cluster

pytestmark = pytest.mark.exhaustive

DAY = 86_400


@dataclass
class Invoice:
    amount: Decimal
    lines: list[str]
    id: uuid.UUID = field(default_factory=uuid.uuid4)


stage = quorate.Published("stage", str)
count = quorate.Published("count", int)
invoice = quorate.Published("invoice", Invoice)
go = quorate.Signal("go", str)


@pytest.fixture(params=[True, False], ids=["replayed", "cached"])
def cluster(cluster: Cluster, request: pytest.FixtureRequest) -> Cluster:
    cluster.force_replays = request.param
    return cluster


@quorate.workflow
def echo() -> None:
    stage.set("waiting")
    while text := go.get():
        stage.set(text)


def start(cluster: Cluster, workflow: Any, *args: Any) -> quorate.Handle[Any]:
    cluster.register(workflow)
    handle: quorate.Handle[Any] = workflow.submit(*args)
    cluster.run(1)
    return handle


def send(cluster: Cluster, handle: quorate.Handle[Any], text: str) -> None:
    handle.signal(go, text)
    cluster.run(1)


def test_example_of_the_guide_runs(cluster: Cluster) -> None:
    page = (Path(__file__).parents[2] / "docs/guide/workflow-messages.md").read_text("utf-8")
    section = page.split("\n## Published state\n")[1].split("\n## ")[0]
    definition, *scripts = re.findall(r"^```python\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    names: dict[str, Any] = {"__name__": __name__, "client": cluster}
    exec(definition, names)  # noqa: S102
    cluster.register(names["review"])
    exec("".join(scripts), names)  # noqa: S102


# --- Visibility


def test_value_is_visible_while_the_next_step_or_child_runs(cluster: Cluster) -> None:
    def work() -> None:
        quorate.current().sleep(10)

    step, child = quorate.step(work), quorate.task(work)

    @quorate.workflow
    def flow() -> None:
        stage.set("step")
        step()
        stage.set("child")
        child()
        stage.set("done")

    cluster.register(child)
    handle = start(cluster, flow)
    assert handle.read(stage) == PublishedValue("step", 1, State.RUNNING)
    cluster.run(10)
    assert handle.read(stage) == PublishedValue("child", 2, State.BLOCKED)
    assert handle.read(stage, after=2) == PublishedValue("done", 3, State.SUCCEEDED)


def test_branch_publishes_while_the_step_of_another_runs(cluster: Cluster) -> None:
    @quorate.step
    async def work() -> None:
        await asyncio.sleep(20)

    @quorate.workflow
    async def flow() -> None:
        working = asyncio.create_task(work())
        stage.set(await go)
        await working

    handle = start(cluster, flow)
    handle.signal(go, "received")
    assert handle.read(stage, timeout=0.5) == PublishedValue("received", 1, State.RUNNING)


@pytest.mark.parametrize("ending", ["succeeded", "failed", "cancelled"])
def test_cleanup_publishes_at_the_end_but_not_at_an_eviction(cluster: Cluster, ending: str) -> None:
    @quorate.workflow
    def flow() -> None:
        try:
            stage.set("waiting")
            assert go.get() == "succeeded"
        finally:
            stage.set("closed")

    handle = start(cluster, flow)
    cluster.evict_workflows()
    cluster.run(1)
    assert handle.read(stage).value == "waiting"
    if ending == "cancelled":
        handle.cancel()
    else:
        handle.signal(go, ending)
    assert handle.read(stage, after=2) == PublishedValue("closed", 2, State(ending))


def test_values_and_versions_survive_a_restart(cluster: Cluster) -> None:
    @quorate.workflow
    def flow(number: int) -> None:
        count.set(number)
        stage.set(go.get())
        quorate.restart(number + 1)

    handle = start(cluster, flow, 0)
    for number, text in enumerate(["first", "second"], 1):
        send(cluster, handle, text)
        assert handle.read(stage) == PublishedValue(text, 2 * number, State.BLOCKED)
        assert handle.read(count) == PublishedValue(number, 2 * number + 1, State.BLOCKED)


def test_caller_of_an_update_reads_the_value_that_preceded_its_reply(cluster: Cluster) -> None:
    add = quorate.Update("add", int, int)

    @quorate.workflow
    def flow() -> None:
        total = 0
        while True:
            request = add.get()
            total += request.value
            count.set(total)
            request.reply(total)

    handle = start(cluster, flow)
    for number in (1, 2, 3):
        assert handle.update(add, number) == handle.read(count).value


def test_frequent_values_add_nothing_to_the_journal(cluster: Cluster) -> None:
    @quorate.workflow
    def flow() -> None:
        for number in range(1_000):
            count.set(number)

    handle = start(cluster, flow)
    assert handle.read(count) == PublishedValue(999, 1, State.SUCCEEDED)
    assert [entry.event for entry in cluster.journal(handle.id)] == ["started"]


# --- Replays, deploys and retries


def test_value_is_a_typed_copy_that_a_replay_does_not_replace(cluster: Cluster) -> None:
    @quorate.workflow
    def flow() -> None:
        draft = Invoice(Decimal("1.50"), ["tea"])  # Each replay generates another ID.
        invoice.set(draft)
        draft.lines.append("coffee")
        go.get()

    handle = start(cluster, flow)
    first = handle.read(invoice).value
    assert first is not None
    assert (first.amount, first.lines) == (Decimal("1.50"), ["tea"])
    send(cluster, handle, "")
    assert handle.read(invoice) == PublishedValue(first, 1, State.SUCCEEDED)
    assert handle.read("invoice").value == {"amount": "1.50", "lines": ["tea"], "id": str(first.id)}
    with pytest.raises(quorate.ConversionError, match="returns its JSON"):
        handle.read(quorate.Published("invoice", int))


def test_validator_neither_rejects_nor_changes_a_published_value(cluster: Cluster) -> None:
    expired: list[bool] = []

    def add_fee(cents: int) -> int:
        assert not expired
        return cents + 1

    class Offer(pydantic.BaseModel):
        cents: Annotated[int, pydantic.AfterValidator(add_fee)]

    offer, value = quorate.Published("offer", Offer), Offer(cents=1)

    @quorate.workflow
    def flow() -> None:
        offer.set(value)
        go.get()

    handle = start(cluster, flow)
    assert handle.read(offer).value == value
    expired.append(True)
    send(cluster, handle, "")
    assert handle.read(offer) == PublishedValue(value, 1, State.SUCCEEDED)


def test_deploy_that_removes_the_latest_set_does_not_bring_back_an_older_value(cluster: Cluster) -> None:
    @quorate.workflow(echo.name)
    def changed() -> None:
        stage.set("waiting")
        count.set(7)
        while go.get():
            pass

    handle = start(cluster, echo)
    send(cluster, handle, "approved")
    cluster.deploy(changed)
    send(cluster, handle, "ignored")
    assert handle.read(stage) == PublishedValue("approved", 2, State.BLOCKED)
    assert handle.read(count).value == 7


def test_divergent_replay_publishes_nothing(cluster: Cluster) -> None:
    @quorate.workflow(echo.name)
    def changed() -> None:
        count.set(7)
        quorate.sleep(DAY)

    handle = start(cluster, echo)
    cluster.deploy(changed)
    send(cluster, handle, "approved")
    assert handle.info().reason == "diverged"
    assert list(cluster.read_all(handle.id).values) == ["stage"]


def test_retry_keeps_the_latest_value_until_the_body_sets_a_newer_one(cluster: Cluster) -> None:
    errors = [ConnectionError()]

    @quorate.step
    def charge() -> None:
        if errors:
            raise errors.pop()

    @quorate.workflow
    def flow() -> None:
        stage.set("charging")
        try:
            charge()
        except ConnectionError:
            stage.set("declined")
            raise
        stage.set(go.get())

    handle = start(cluster, flow)
    cluster.run(DAY)
    cluster.retry(handle.id)
    cluster.run(1)
    assert handle.read(stage) == PublishedValue("declined", 2, State.BLOCKED)
    send(cluster, handle, "paid")
    assert handle.read(stage) == PublishedValue("paid", 3, State.SUCCEEDED)


def test_retry_publishes_what_corrected_code_sets_after_the_point_of_failure(cluster: Cluster) -> None:
    bugs = [KeyError()]

    @quorate.workflow
    def flow() -> None:
        stage.set("checking")
        if bugs:
            stage.set("broken")
            raise bugs.pop()
        stage.set("checked")

    handle = start(cluster, flow)
    cluster.retry(handle.id)
    assert handle.read(stage, after=1) == PublishedValue("checked", 2, State.SUCCEEDED)


def test_retry_after_a_deploy_does_not_bring_back_an_older_value(cluster: Cluster) -> None:
    bugs = [KeyError()]

    @quorate.workflow
    def flow() -> None:
        stage.set("older")
        if bugs:
            stage.set("newer")
            raise bugs.pop()

    handle = start(cluster, flow)
    cluster.retry(handle.id)
    assert handle.read(stage, after=1) == PublishedValue("newer", 1, State.SUCCEEDED)


def test_retry_of_one_parallel_call_does_not_lower_a_count(cluster: Cluster) -> None:
    errors = [ConnectionError()]

    @quorate.task
    def work() -> None:
        if errors:
            raise errors.pop()

    @quorate.workflow
    def flow() -> None:
        children = [work.options(delay=delay_s).submit() for delay_s in (1, 2)]
        for ended, _ in enumerate(quorate.as_completed(children), 1):
            count.set(ended)
        quorate.gather(children)

    cluster.register(work)
    handle = start(cluster, flow)
    assert handle.read(count, after=2) == PublishedValue(2, 2, State.FAILED)
    cluster.retry(handle.id)
    assert handle.read(count, after=2) == PublishedValue(2, 2, State.SUCCEEDED)


# --- Reading


def test_wait_returns_as_soon_as_its_own_value_changes(cluster: Cluster) -> None:
    @quorate.workflow
    def flow() -> None:
        stage.set("early")
        quorate.sleep(2)
        count.set(1)
        stage.set("early")
        quorate.sleep(DAY)
        stage.set("late")
        go.get()

    handle = start(cluster, flow)
    started = cluster.now
    assert handle.read(count) == PublishedValue(None, 0, State.SCHEDULED)
    follower = next(peer for peer in cluster.peers if peer != cluster.leader)
    assert cluster.via(follower).read_all(handle.id, after=1).version == 2
    assert cluster.now - started < 1.5
    assert handle.read(stage, timeout=0).value == "early"
    with pytest.raises(TimeoutError, match="did not publish stage after version 1"):
        handle.read(stage, after=1, timeout=3_600)
    assert handle.read(stage, after=1).value == "late"
    assert cluster.now - started < DAY + 2


@pytest.mark.parametrize("fault", ["kill", "partition", "freeze"])
def test_wait_survives_the_loss_of_the_leader(cluster: Cluster, fault: str) -> None:
    @quorate.step
    def mark() -> None:
        cluster.effect("marked")

    @quorate.workflow
    def flow() -> None:
        quorate.sleep(3)
        mark()
        stage.set("done")
        go.get()

    task, leader = start(cluster, flow).id, cluster.leader
    cluster.when("marked", lambda _: getattr(cluster, fault)(leader))
    client = cluster.connect(leader, *[peer for peer in cluster.peers if peer != leader])
    assert client.task(task).read(stage, timeout=60).value == "done"


def test_values_are_listed_with_the_task_until_it_is_purged(cluster: Cluster) -> None:
    handle = start(cluster, echo)
    assert [stage.from_task(task) for task in cluster.tasks()] == [PublishedValue("waiting", 1, State.BLOCKED)]
    handle.cancel(force=True)
    cluster.run(DAY)
    assert handle.read(stage, after=1).has_ended
    assert [stage.from_task(task) for task in cluster.tasks()] == [PublishedValue("waiting", 1, State.CANCELLED)]
    assert count.from_task(handle.info()) == PublishedValue(None, 0, State.CANCELLED)
    cluster.bulk.purge(state="cancelled")
    with pytest.raises(quorate.NotFoundError):
        handle.read(stage)


# --- Errors


@pytest.mark.parametrize(
    ("value", "problem"),
    [(5, "stage.*str"), ("x" * (MAX_PUBLISHED_BYTES - 1), "stage is too large: got 32,769 bytes")],
    ids=["type", "size"],
)
def test_invalid_value_raises_an_error_in_the_body(cluster: Cluster, value: Any, problem: str) -> None:
    largest = "x" * (MAX_PUBLISHED_BYTES - 2)

    @quorate.workflow
    def flow() -> None:
        stage.set(largest)
        stage.set(value)

    handle = start(cluster, flow)
    with pytest.raises(quorate.TaskFailedError, match=problem):
        handle.result()
    assert handle.read(stage).value == largest


def test_limit_on_names_spans_restarts_and_is_the_same_in_a_replay(cluster: Cluster) -> None:
    @quorate.workflow
    def flow(first: int) -> int:
        accepted = 0
        for number in range(first, first + 10):
            with contextlib.suppress(ValueError):
                quorate.Published(f"part-{number}").set("x" * (MAX_PUBLISHED_BYTES - 2))
                accepted += 1
        quorate.Published("part-0").set(first)
        quorate.sleep(1)
        return accepted if first else quorate.restart(10)

    handle = start(cluster, flow, 0)
    assert handle.result() == MAX_PUBLISHED_NAMES - 10
    assert len(cluster.read_all(handle.id).values) == MAX_PUBLISHED_NAMES


def test_names_from_before_a_deploy_hold_the_workflow_at_the_limit(cluster: Cluster) -> None:
    def deploy(before: list[str], after: list[str]) -> Any:
        @quorate.workflow("published.renamed")
        def flow() -> None:
            for names in (before, after):
                for name in names:
                    quorate.Published(name).set(names is after)
                quorate.sleep(10)

        cluster.deploy(flow)
        return flow

    old = [f"part-{number}" for number in range(MAX_PUBLISHED_NAMES)]
    handle = deploy(old, []).submit()
    cluster.run(5)
    deploy([], ["summary"])
    cluster.run_until(lambda: handle.done() or cluster.info(handle.id).reason == "diverged")
    assert "before a deploy, such as part-0" in handle.info().workflow.waiting_for
    deploy([], ["part-0"])
    handle.result()
    assert handle.read("part-0").value is True


def test_plain_task_has_no_published_state(cluster: Cluster) -> None:
    @quorate.task
    def plain() -> None:
        stage.set("working")

    handle = start(cluster, plain)
    with pytest.raises(RuntimeError, match="publishing stage works only in the body"):
        handle.result()
    with pytest.raises(quorate.ConflictError, match="not a workflow"):
        handle.read(stage)
