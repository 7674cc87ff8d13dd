"""A signal with start reaches the workflow with its unique key, or a new run, exactly once."""

import asyncio
import contextlib
from typing import Any

import pytest

import quorate
from quorate.consensus.protocol.commands import SetNamespace
from quorate.scheduling.model.options import TaskOptions, Throttle
from quorate.scheduling.model.task import NewTask, StartSignal
from quorate.testing import Cluster
from tests.workflows.test_scenarios import DAY, set_journal_limit
from tests.workflows.test_slots import propose

event = quorate.Signal("event", int)
order = quorate.Signal("order", str)


@quorate.workflow("start.obey")
def obey(label: str = "") -> Any:
    """Read events only on request."""
    events = []
    while (command := order.get()) != "return":
        if command == "raise":
            raise ValueError("ordered to fail")
        if command == "restart":
            quorate.restart("restarted")
        events.append(event.get())
    return label, events


@quorate.task("start.report")
def report() -> None:
    if quorate.current().attempt < 6:
        raise quorate.Snooze(10)


ada = obey.options(unique_key="ada")


def read_events(handle: Any, count: int) -> Any:
    for command in [*["read"] * count, "return"]:
        handle.signal(order, command)
    return handle.result()


def find_next_run(handle: Any) -> Any:
    return obey.handle(handle.info().workflow.next_run)


def list_runs(cluster: Cluster) -> list[Any]:
    return list(cluster.tasks())[::-1]


@pytest.fixture(autouse=True)
def _register(cluster: Cluster) -> None:
    cluster.register(obey, report)


def test_first_signal_starts_the_workflow_and_a_repeated_key_is_ignored(cluster: Cluster) -> None:
    handles = [ada.options(key=f"k{n}").signal_with_start(event, n, f"run {n}") for n in (1, 2, 1, 2, 3)]
    assert len({handle.id for handle in handles}) == 1
    assert read_events(handles[0], 3) == ("run 1", [1, 2, 3])
    assert ada.options(key="k2").signal_with_start(event, 2, "run 2").id == handles[0].id
    with pytest.raises(quorate.RequestRejectedError, match="different"):
        ada.options(key="k2").signal_with_start(event, 5, "run 2")
    assert len(list_runs(cluster)) == 1


@pytest.mark.slow
def test_event_is_not_lost_when_it_arrives_as_the_workflow_ends(cluster: Cluster) -> None:
    @quorate.workflow("start.digest")
    def digest() -> list[int]:
        events = []
        with contextlib.suppress(TimeoutError):
            while True:
                events.append(event.get(2))
        return events

    cluster.register(digest)
    sent = list(range(1960, 2040, 4))
    for delay_ms in sent:
        digest.options(unique_key="ada").submit()
        cluster.run(delay_ms / 1000)
        digest.options(unique_key="ada").signal_with_start(event, delay_ms)
        cluster.run(10)
    runs = list_runs(cluster)
    assert [value for run in runs for value in run.result] == sent
    assert any(run.workflow.next_run for run in runs)


@pytest.mark.exhaustive
@pytest.mark.parametrize("ending", ["return", "raise", "cancel", "force", "total_timeout", "expires"])
def test_next_run_receives_the_unread_signals_and_the_arguments_of_the_oldest(cluster: Cluster, ending: str) -> None:
    options: Any = {"total_timeout": {"total_timeout": 5}, "expires": {"held": True, "expires": 5}}.get(ending, {})
    first = ada.options(**options).submit("first")
    first.signal(event, 0)
    for n in (1, 2):
        ada.signal_with_start(event, n, f"run {n}")
    first.signal(order, "restart")
    cluster.run(1)
    if ending in ("cancel", "force"):
        first.cancel(force=ending == "force")
    elif not options:
        first.signal(order, ending)
    first.exception()
    second = ada.signal_with_start(event, 3, "run 3")
    assert second.id == find_next_run(first).id
    assert read_events(second, 3) == ("run 1", [1, 2, 3])
    assert list_runs(cluster)[0].workflow.unread_signals == 1 + (ending == "expires")


def test_next_run_is_held_if_a_deploy_has_made_its_arguments_invalid(cluster: Cluster) -> None:
    def deploy(annotation: Any) -> Any:
        @quorate.workflow("start.typed")
        def typed(label: annotation) -> Any:
            return (label, event.get()) if order.get() == "read" else None

        cluster.deploy(typed)
        return typed.options(unique_key="ada")

    first = deploy(int).submit(0)
    deploy(int | str).signal_with_start(event, 1, "second")
    deploy(int)
    first.signal(order, "return")
    first.result()
    second = cluster.task(first.info().workflow.next_run)
    cluster.run_until(lambda: second.done() or cluster.info(second.id).reason == "diverged")
    assert not second.done()
    deploy(int | str)
    second.signal(order, "read")
    assert second.result() == ("second", 1)


@pytest.mark.exhaustive
@pytest.mark.parametrize("has_unread", [False, True])
def test_next_run_waits_for_the_failure_handler(cluster: Cluster, has_unread: bool) -> None:
    first = ada.options(on_failure=report.request()).submit()
    if has_unread:
        ada.signal_with_start(event, 1)
    first.signal(order, "raise")
    cluster.run(2)
    assert first.info().phase == "failure"
    second = ada.signal_with_start(event, 2)
    assert second.info().state == "blocked"
    assert read_events(second, 1 + has_unread) == ("", [1, 2] if has_unread else [2])


def test_next_run_takes_its_turn_at_the_throttle(cluster: Cluster) -> None:
    limited = obey.options(throttle={"running": 1})
    first, other = [limited.options(unique_key=user).signal_with_start(event, 1) for user in ("ada", "bob")]
    read_events(first, 0)
    cluster.run(1)
    assert find_next_run(first).info().reason == "throttled"
    assert [read_events(run, 1) for run in (other, find_next_run(first))] == [("", [1])] * 2


def test_debounced_successor_receives_the_unread_signals(cluster: Cluster) -> None:
    first = ada.signal_with_start(event, 1)
    cluster.run(1)
    second = ada.options(debounce=1).submit("debounced")
    assert ada.signal_with_start(event, 2).id == first.id
    read_events(first, 0)
    assert read_events(second, 2) == ("debounced", [1, 2])


def test_workflow_that_reads_one_signal_in_each_run_receives_all(cluster: Cluster) -> None:
    @quorate.workflow("start.one")
    async def one() -> int:
        await asyncio.sleep(1)
        return await event

    cluster.register(one)
    request = one.options(unique_key="ada").request()
    cluster.submit_many([request | {"signal": {"name": "event", "value": n}} for n in range(6)])
    cluster.run(10)
    assert [run.result for run in list_runs(cluster)] == list(range(6))


def test_run_that_reads_nothing_drops_only_the_signals_that_caused_it(cluster: Cluster) -> None:
    first = ada.signal_with_start(event, 1)
    read_events(first, 0)
    second = ada.signal_with_start(event, 2)
    second.signal(order, "restart")
    read_events(second, 0)
    reports = [(run.state, run.workflow.dropped_signals) for run in list_runs(cluster)]
    assert reports[:3] == [("succeeded", 0), ("succeeded", 0), ("failed", 1)]
    assert read_events(find_next_run(find_next_run(second)), 1) == ("", [2])


def test_signal_that_was_read_before_a_restart_counts_as_progress() -> None:
    first = ada.signal_with_start(event, 1)
    ada.signal_with_start(event, 2)
    read_events(first, 0)
    second = find_next_run(first)
    second.signal(order, "read")
    second.signal(order, "restart")
    read_events(second, 0)
    assert read_events(find_next_run(second), 1) == ("", [2])


@pytest.mark.parametrize("has_noticed", [False, True])
def test_retried_workflow_does_not_read_what_it_has_passed_on(cluster: Cluster, has_noticed: bool) -> None:
    broken = {"first"}

    @quorate.workflow("start.fragile")
    def fragile(label: str) -> int:
        if has_noticed:
            next(quorate.as_completed([event]))
        quorate.sleep(5)
        if label in broken:
            raise ValueError(label)
        return event.get()

    cluster.register(fragile)
    first = fragile.options(unique_key="ada").submit("first")
    fragile.options(unique_key="ada").signal_with_start(event, 1, "second")
    assert first.exception()
    assert cluster.task(find_next_run(first).id).result() == 1
    broken.clear()
    if has_noticed:
        with pytest.raises(quorate.ConflictError, match="the code had noticed"):
            cluster.retry(first.id)
        return
    cluster.retry(first.id)
    fragile.options(unique_key="ada").signal_with_start(event, 2, "third")
    assert first.result() == 2
    assert [run.workflow.unread_signals for run in list_runs(cluster)] == [0, 0]


def test_tasks_workflows_and_clients_send_signals_with_start(cluster: Cluster) -> None:
    @quorate.task("start.notify")
    def notify() -> None:
        ada.signal_with_start(event, 1)

    @quorate.workflow("start.sender")
    async def sender() -> None:
        await notify.submit()
        await ada.asignal_with_start(event, 2)
        await asyncio.sleep(DAY)
        await ada.asignal_with_start(event, 3)

    cluster.register(notify, sender)
    cluster.run(sender)
    asyncio.run(ada.asignal_with_start(event, 4))
    handle = cluster.options(unique_key="ada").signal_with_start(obey, "event", 5)
    assert read_events(handle, 5) == ("", [1, 2, 3, 4, 5])


def test_large_values_reach_the_next_run(cluster: Cluster) -> None:
    page = quorate.Signal("page", str)

    @quorate.workflow("start.measure")
    def measure(text: str) -> int:
        return len(text) + len(page.get())

    cluster.register(measure)
    first = measure.options(unique_key="ada", held=True).submit("")
    measure.options(unique_key="ada").signal_with_start(page, "v" * 300_000, "a" * 400_000)
    cluster.run(DAY)
    first.cancel()
    assert cluster.task(find_next_run(first).id).result() == 700_000


def test_full_journal_rejects_a_signal_with_start(cluster: Cluster) -> None:
    set_journal_limit(cluster, 20)
    cluster.submit_many([ada.request() | {"signal": {"name": "event", "value": n}} for n in range(20)])
    with pytest.raises(quorate.RequestRejectedError, match="no room for another signal"):
        cluster.connect(timeout=1).options(unique_key="ada").signal_with_start(obey, event, 20)


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"unique_key": None}, "unique_key"),
        ({"debounce": 1}, "debounce"),
        ({"handler": "start.report"}, "signal"),
        ({"update": {"name": "event"}}, "update"),
        ({"signal": {"name": "no spaces"}}, "signal.name"),
        ({"signal": {"name": "event", "value": "one"}}, "signal.value"),
        ({"signal": None, "update": {"name": "event", "value": "one"}}, "update.value"),
    ],
)
def test_invalid_request_names_its_field(cluster: Cluster, fields: dict[str, Any], field: str) -> None:
    with pytest.raises(quorate.RequestRejectedError) as caught:
        cluster.submit(ada.request() | {"signal": {"name": "event", "value": 1}} | fields)
    assert (caught.value.status, caught.value.field) == (400, field)
    assert not list_runs(cluster)


def test_retry_of_a_run_that_never_started_does_not_read_what_it_has_passed_on(cluster: Cluster) -> None:
    holder = obey.options(throttle={"running": 1}).submit()
    first = ada.options(throttle={"running": 1}, total_timeout=5).submit()
    ada.signal_with_start(event, 1)
    assert first.exception()
    assert read_events(find_next_run(first), 1) == ("", [1])
    read_events(holder, 0)
    cluster.retry(first.id)
    assert read_events(ada.signal_with_start(event, 2), 1) == ("", [2])


def build_batch(count: int) -> list[Any]:
    return [ada.request() | {"signal": {"name": "event", "value": n}} for n in range(count)]


def test_repeated_signal_succeeds_after_its_run_was_purged(cluster: Cluster) -> None:
    first = ada.submit()
    request = build_batch(1)[0] | {"key": "k"}
    cluster.submit(request)
    read_events(first, 0)
    second = find_next_run(first)
    cluster.bulk.purge(state="succeeded")
    repeated = cluster.submit(request)
    assert repeated.id == first.id
    with pytest.raises(quorate.NotFoundError):
        repeated.result()
    handles = cluster.submit_many([request, build_batch(2)[1]])
    assert [handle.id for handle in handles] == [first.id, second.id]
    assert read_events(second, 2) == ("", [0, 1])


def test_closed_namespace_rejects_a_signal_with_start_for_an_existing_run(cluster: Cluster) -> None:
    first = ada.options(key="k").signal_with_start(event, 1)
    propose(cluster, SetNamespace("default", closed=True))
    with pytest.raises(quorate.RequestRejectedError, match="closed"):
        ada.signal_with_start(event, 2)
    assert ada.options(key="k").signal_with_start(event, 1).id == first.id
    assert read_events(first, 1) == ("", [1])
    assert len(list_runs(cluster)) == 1


def test_outbox_keeps_a_signal_until_the_journal_has_room(cluster: Cluster) -> None:
    set_journal_limit(cluster, 20)
    first = ada.options(held=True).submit()
    for n in range(20):
        first.signal(event, n)
    peer = cluster._world.hosts[cluster.leader].live_peer
    options, signal = TaskOptions(unique_key="ada"), StartSignal("event", b"20")
    for namespace in ("default", "other"):
        task = NewTask(peer.new_id(), "start.obey", b"{}", namespace, options=options, signal=signal)
        peer.outbox.accept([task], lambda _outcome, _index: None)
    cluster.run(5)
    blocked, other = peer.outbox.entries.values()
    assert (blocked.state, other.state) == ("waiting", "delivered")
    first.cancel()
    cluster.run(5)
    assert read_events(obey.handle(blocked.task_ids[0]), 1) == ("", [20])


@pytest.mark.parametrize(("stored", "count", "status"), [(0, 21, 413), (10, 11, 429), (10, 21, 413)])
def test_batch_cannot_exceed_the_journal_limit(cluster: Cluster, stored: int, count: int, status: int) -> None:
    set_journal_limit(cluster, 20)
    cluster.submit_many([request | {"held": True} for request in build_batch(stored)])
    with pytest.raises(quorate.RequestRejectedError) as caught:
        cluster.connect(timeout=1).submit_many(build_batch(count))
    assert caught.value.status == status
    cluster.submit_many(build_batch(20 - stored))
    assert [run.workflow.unread_signals for run in list_runs(cluster)] == [20]


def test_delayed_step_writes_its_large_signal_again(cluster: Cluster) -> None:
    page, tries = quorate.Signal("page", str), []

    @quorate.workflow("start.length")
    def length() -> int:
        return len(page.get())

    @quorate.step
    def send() -> None:
        tries.append(quorate.current().attempt)
        length.options(unique_key="ada").signal_with_start(page, "v" * 300_000)

    @quorate.workflow("start.delayed")
    def sender() -> None:
        quorate.sleep(5)
        send()

    cluster.register(length, sender)
    cluster.force_replays = False
    handle = sender.submit()
    propose(cluster, SetNamespace("default", live=1))
    cluster.run(20)
    propose(cluster, SetNamespace("default"))
    handle.result()
    assert length.find(unique_key="ada").result() == 300_000
    assert len(tries) > 1


@pytest.mark.parametrize("ending", ["raise", "on_failure", "force"])
def test_run_with_inherited_signals_passes_on_a_later_one(cluster: Cluster, ending: str) -> None:
    options: Any = {"on_failure": report.request()} if ending == "on_failure" else {}
    read_events(ada.options(**options).signal_with_start(event, 1), 0)
    second = ada.signal_with_start(event, 2)
    cluster.run(1)
    if ending == "force":
        second.cancel(force=True)
    else:
        second.signal(order, "raise")
    assert second.exception()
    assert read_events(find_next_run(second), 1) == ("", [2])
    assert [run.workflow.dropped_signals for run in list_runs(cluster)] == [0, 1, 0]


@pytest.mark.parametrize("is_held", [False, True])
def test_cancelled_run_passes_on_the_signals_that_caused_it(cluster: Cluster, is_held: bool) -> None:
    run = ada.options(held=is_held).signal_with_start(event, 1)
    for _ in range(3):
        cluster.run(1)
        run.cancel()
        assert run.exception()
        run = find_next_run(run)
    if is_held:
        cluster.ready(run.id)
    assert read_events(run, 1) == ("", [1])


def test_handle_in_a_body_has_the_id_of_the_run_that_received_the_signal(cluster: Cluster) -> None:
    @quorate.workflow("start.sender")
    def sender() -> list[str]:
        handles = [ada.options(key=f"k{n}").signal_with_start(event, n) for n in (1, 2, 1, 2)]
        handles[-1].signal(event, 3)
        return [handle.id for handle in handles]

    cluster.register(sender)
    (run,) = set(cluster.run(sender))
    assert read_events(obey.handle(run), 3) == ("", [1, 2, 3])


def test_outbox_keeps_a_submission_until_there_is_room_for_its_throttle(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.consensus.fsm.store.throttles.THROTTLES_MAX", 1)
    first = obey.options(throttle={"running": 1}).submit()
    peer = cluster._world.hosts[cluster.leader].live_peer
    task = NewTask(peer.new_id(), "start.obey", b"{}", options=TaskOptions(throttle=Throttle("other", 1)))
    peer.outbox.accept([task], lambda _outcome, _index: None)
    cluster.run(2)
    assert [entry.state for entry in peer.outbox.entries.values()] == ["waiting"]
    read_events(first, 0)
    cluster.run(2)
    assert read_events(obey.handle(task.id), 0) == ("", [])
