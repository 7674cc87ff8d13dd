"""The body of a workflow finds and signals other workflows, exactly once."""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import make_dataclass
from pathlib import Path
from typing import Annotated, Any

import pydantic
import pytest

import quorate
from quorate.api.selectors import AddressText, trust_selector
from quorate.consensus.fsm.workflows import signals
from quorate.node.workflows import children
from quorate.testing import Cluster, replay_journals, save_journal
from tests.workflows.test_scenarios import HOUR, Outside, Style, events, inline, style

pytestmark = pytest.mark.exhaustive

__all__ = ["style"]

note = quorate.Signal("note", str)
UNKNOWN_ID = "01JD2X5Q8ZK4M7N9P3R6T1V0WB"


@quorate.workflow("t.inbox")
def inbox() -> list[str]:
    return list(iter(note.get, "end"))


@pytest.fixture(autouse=True)
def register(cluster: Cluster) -> None:
    cluster.register(inbox)


def deploy(cluster: Cluster, body: Callable[..., Any]) -> Any:
    workflow = quorate.workflow("t.flow")(body)
    cluster.deploy(workflow)
    return workflow


def close(handle: quorate.Handle[list[str]]) -> list[str]:
    handle.signal(note, "end")
    return handle.result()


@pytest.mark.slow
@pytest.mark.quorate(crash_everywhere=True)
def test_signals_arrive_once_and_in_order_after_any_crash(cluster: Cluster) -> None:
    def flow() -> None:
        handle = inbox.find(key="k")
        for text in "aab":
            handle.signal(note, text)

    target = inbox.options(key="k").submit()
    cluster.run(deploy(cluster, flow))
    assert close(target) == ["a", "a", "b"]


def test_body_signals_by_id_key_and_unique_key(cluster: Cluster, style: Style) -> None:
    def flow(task: str) -> str:
        inbox.handle(task).signal(note, "id")
        quorate.current().signal(AddressText("key=k"), "note", "address")
        found = inbox.find(unique_key="u")
        quorate.sleep(1)
        found.signal(note, "found")
        return found.id

    async def flow_async(task: str) -> str:
        by_id = inbox.ahandle(task).signal(note, "id")
        await asyncio.gather(by_id, quorate.current().signal(AddressText("key=k"), "note", "address"))
        found = await inbox.afind(unique_key="u")
        await found.signal(note, "found")
        return found.id

    target = inbox.options(key="k", unique_key="u", namespace="shop").submit()
    assert cluster.run(style.deploy(flow, flow_async).options(namespace="shop"), target.id) == target.id
    assert close(target) == ["id", "address", "found"]


def test_parent_and_child_signal_each_other(cluster: Cluster, style: Style) -> None:
    @quorate.workflow("t.echo")
    def echo() -> None:
        quorate.current().signal(quorate.current().parent or "", note, note.get().upper())

    def flow() -> str:
        echo.submit().signal(note, "ping")
        return note.get()

    async def flow_async() -> str:
        await (await echo.asubmit()).signal(note, "ping")
        return await note

    cluster.register(echo)
    assert cluster.run(style.deploy(flow, flow_async)) == "PING"


def test_detached_duplicate_signals_the_workflow_with_its_unique_key(cluster: Cluster) -> None:
    def flow(text: str) -> None:
        quorate.current().submit_detached(inbox.options(unique_key="u")).signal(note, text)

    for text in "ab":
        cluster.run(deploy(cluster, flow), text)
    assert close(inbox.find(unique_key="u")) == ["a", "b"]


def test_errors_are_those_of_a_client_and_stay_the_same_in_a_replay(cluster: Cluster) -> None:
    def flow(targets: list[str]) -> list[str]:
        errors = []
        for target in targets:
            try:
                quorate.current().signal(trust_selector(target), note, "a")
            except quorate.NotFoundError as error:
                errors.append(f"missing {error.status}")
            except quorate.ConflictError as error:
                errors.append(error.kind)
        with contextlib.suppress(quorate.NotFoundError):
            errors.append(inbox.find(key="late").id)
        with contextlib.suppress(quorate.NotFoundError):
            errors.append(inbox.find(key="plain").id)
        quorate.sleep(HOUR)
        return errors

    close(ended := inbox.submit())
    cluster.run(HOUR)
    plain = cluster.options(held=True, key="plain").submit("builtin.noop")
    handle = deploy(cluster, flow).submit([UNKNOWN_ID, "key=late", ended.id, plain.id])
    cluster.run(60)
    late = inbox.options(key="late").submit()
    assert handle.result() == ["missing 404", "missing 404", "already_ended", "not_a_workflow"]
    assert close(late) == []


def test_retry_repeats_only_the_signal_that_failed(cluster: Cluster, style: Style) -> None:
    def flow() -> None:
        for key in "ab":
            quorate.current().signal(AddressText(f"key={key}"), note, key)

    async def flow_async() -> None:
        for key in "ab":
            await quorate.current().signal(AddressText(f"key={key}"), note, key)

    first, handle = inbox.options(key="a").submit(), style.deploy(flow, flow_async).submit()
    assert "no task has the key 'b'" in str(handle.exception())
    second = inbox.options(key="b").submit()
    cluster.retry(handle.id)
    assert (handle.result(), close(first), close(second)) == (None, ["a"], ["b"])


@pytest.mark.usefixtures("style")
def test_child_keeps_its_signals_when_its_parent_is_retried(cluster: Cluster) -> None:
    def flow() -> list[str]:
        child = inbox.options(delay=60).submit()
        child.signal(note, "a")
        inline("check")
        child.signal(note, "end")
        return child.result()

    Outside.broken = {"check"}
    handle = deploy(cluster, flow).submit()
    assert handle.exception() is not None
    Outside.broken = set()
    cluster.retry(handle.id)
    assert handle.result() == ["a"]


def test_large_value_belongs_to_the_recipient_and_outlives_the_sender(cluster: Cluster) -> None:
    def flow(task: str) -> None:
        inbox.handle(task).signal(note, "x" * 200_000)

    target = inbox.options(namespace="shop", delay=HOUR).submit()
    cluster.run(deploy(cluster, flow), target.id)
    cluster.bulk.purge(namespace="default")
    assert "shop" in str(events(cluster, target.id, "signalled")[0].value)
    assert close(target) == ["x" * 200_000]


def test_signal_does_not_wait_behind_children_beyond_the_limit(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def flow() -> list[list[str]]:
        handles = [inbox.submit() for _ in range(4)]
        for handle in handles:
            handle.signal(note, "end")
        return quorate.gather(handles)

    monkeypatch.setattr(children, "MAX_UNFINISHED_CHILDREN", 1)
    assert cluster.run(deploy(cluster, flow)) == [[]] * 4


def test_signal_waits_for_room_unless_it_is_cancelled(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async def flow(task: str) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(inbox.ahandle(task).signal(note, "cancelled"), 5)
        await inbox.ahandle(task).signal(note, "delayed")

    target = inbox.submit()
    cluster.run(1)
    with monkeypatch.context() as patch:
        patch.setattr(signals, "is_full", lambda _store, record, **_: record.task == target.id)
        handle = deploy(cluster, flow).submit(target.id)
        cluster.run(20)
        assert "no room for another signal" in cluster.why(handle.id).explanation
    assert (handle.result(), close(target)) == (None, ["delayed"])


@pytest.mark.parametrize("changed", [("key=b", "note", "a"), ("key=a", "other", "a"), ("key=a", "note", "b")])
def test_changed_signal_holds_the_workflow_and_is_not_sent(changed: tuple[str, str, str], tmp_path: Path) -> None:
    def release(address: str, name: str, value: str) -> Any:
        def flow() -> None:
            quorate.current().signal(AddressText(address), name, value)
            quorate.sleep(60)

        return deploy(cluster, flow)

    with Cluster(peers=1) as cluster:
        cluster.register(inbox)
        targets = [cluster.options(key=key).submit(inbox) for key in "ab"]
        original = release("key=a", "note", "a")
        handle = cluster.submit(original)
        cluster.run(30)
        save_journal(cluster, handle.id, tmp_path)
        replay_journals(tmp_path, original)
        with pytest.raises(quorate.testing.ReplayError, match="the journal has send note"):
            replay_journals(tmp_path, release(*changed))
        cluster.run(60)
        assert cluster.info(handle.id).reason == "diverged"
        assert [len(events(cluster, target.id, "signalled")) for target in targets] == [1, 0]


def test_recorded_signal_survives_a_new_field_and_a_validator_that_now_rejects_it(cluster: Cluster) -> None:
    expired: list[str] = []
    fields: list[Any] = [("text", str)]

    def check(text: str) -> str:
        if text in expired:
            raise ValueError("expired")
        return text

    def flow(task: str) -> None:
        record = make_dataclass("Record", fields)
        inbox.handle(task).signal(quorate.Signal("record", record), record("a"))
        inbox.handle(task).signal(quorate.Signal("note", Annotated[str, pydantic.AfterValidator(check)]), "a")
        quorate.sleep(60)

    target = inbox.submit()
    handle = deploy(cluster, flow).submit(target.id)
    cluster.run(30)
    expired.append("a")
    fields.append(("count", int, 0))
    assert (handle.result(), close(target)) == (None, ["a"])


MISUSES: list[tuple[Callable[[Any], object], str]] = [
    (lambda _: inbox.handle(UNKNOWN_ID).result(), "one that is not its child"),
    (lambda _: inbox.handle(UNKNOWN_ID).cancel(), "one that is not its child"),
    (lambda _: inbox.handle(UNKNOWN_ID).update("add"), "every replay would repeat"),
    (lambda _: inbox.handle(UNKNOWN_ID).read("size"), "every replay would repeat"),
    (lambda _: inbox.submit().info(), "inspect another task"),
    (lambda _: inbox.submit().signal(note, "a", key="k"), "omit the idempotency key"),
    (lambda _: inbox.submit().signal("a b"), "signal name"),
    (lambda _: quorate.current().signal(UNKNOWN_ID, note, 1), "expected"),
    (lambda _: quorate.step("s")(lambda: quorate.current().signal(UNKNOWN_ID, note, "a"))(), "only the body"),
    (lambda client: client.find(key="k"), "cannot use a client"),
    (lambda client: client.signal(UNKNOWN_ID, note, "a"), "use `quorate.current().signal`"),
]


@pytest.mark.parametrize(("misuse", "message"), MISUSES)
def test_misuse_in_a_body_is_explained(cluster: Cluster, misuse: Callable[[Any], object], message: str) -> None:
    def flow() -> None:
        misuse(cluster)

    assert message in str(deploy(cluster, flow).submit().exception())


def test_async_body_must_await(cluster: Cluster) -> None:
    async def find() -> None:
        inbox.find(key="k")

    async def send() -> None:
        inbox.submit().signal(note, "a")

    assert "use `await f.afind(...)`" in str(deploy(cluster, find).submit().exception())
    with pytest.warns(RuntimeWarning, match="never awaited"):
        assert "never awaited; use `await`" in str(deploy(cluster, send).submit().exception())


def test_rejected_signal_with_start_raises_and_a_retry_sends_it(cluster: Cluster) -> None:
    def flow() -> None:
        with pytest.raises(quorate.RequestRejectedError, match="unique_key"):
            inbox.signal_with_start(note, "lost")
        inbox.options(unique_key="ada").signal_with_start(note, "a")
        inbox.options(unique_key="ada", **options).signal_with_start(note, "b" * 300_000).signal(note, "c")

    options: dict[str, Any] = {"debounce": 1}
    handle = deploy(cluster, flow).submit()
    assert "debounce" in str(handle.exception())
    options.clear()
    cluster.retry(handle.id)
    cluster.task(handle.id).result()
    assert close(inbox.find(unique_key="ada")) == ["a", "b" * 300_000, "c"]


@pytest.mark.parametrize("added", [("ada", "new"), ("bob", "old")])
def test_added_signal_with_start_does_not_repeat_a_recorded_one(added: tuple[str, str], tmp_path: Path) -> None:
    def release(*notes: tuple[str, str]) -> Any:
        def flow() -> None:
            for user, text in notes:
                inbox.options(unique_key=user).signal_with_start(note, text)
            quorate.sleep(60)

        return deploy(cluster, flow)

    with Cluster(peers=1) as cluster:
        cluster.register(inbox)
        original = release(("ada", "old"))
        handle = cluster.submit(original)
        cluster.run(30)
        save_journal(cluster, handle.id, tmp_path)
        replay_journals(tmp_path, original)
        release(added, ("ada", "old"))
        cluster.run(60)
        assert close(cluster.find(inbox, unique_key="ada")) == ["old"]
        assert cluster.info(handle.id).reason == "diverged"
