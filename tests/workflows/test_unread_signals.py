"""A long backlog of signals is read in order and is never copied, and signals that no run has read can be recovered."""

import asyncio
import contextlib
from collections.abc import Iterable
from typing import Any

import pytest

import quorate
from quorate.consensus.fsm.workflows import journals
from quorate.scheduling.workflows.replay import Replay
from quorate.testing import Cluster
from tests.workflows.test_scenarios import DAY, set_journal_limit

pytestmark = pytest.mark.quorate(peers=1)

event = quorate.Signal("event", int)
other = quorate.Signal("other", int)
start = quorate.Signal("start")


def send(cluster: Cluster, workflow: Any, signals: Iterable[tuple[str, Any]], **options: Any) -> Any:
    request = workflow.options(unique_key="ada", **options).request()
    return cluster.submit_many([request | {"signal": {"name": name, "value": value}} for name, value in signals])[0]


def events(count: int) -> list[tuple[str, Any]]:
    return [("event", number) for number in range(count)]


def list_runs(cluster: Cluster) -> list[Any]:
    return list(cluster.tasks())[::-1]


def count_dropped(cluster: Cluster) -> int:
    return cluster._world.hosts[cluster.leader].live_peer.machine.count_dropped_signals()


# --- Long backlogs ---


@pytest.mark.exhaustive
@pytest.mark.parametrize("forces_replays", [False, True])
@pytest.mark.parametrize("is_async", [False, True])
def test_race_after_a_restart_sees_the_whole_backlog_in_order(
    cluster: Cluster, is_async: bool, forces_replays: bool
) -> None:
    @quorate.step
    def pause(number: int) -> None:
        pass

    def drain(has_restarted: bool = False) -> list[int]:
        if not has_restarted:
            quorate.restart(True)
        start.get()
        values: list[int] = []
        with contextlib.suppress(TimeoutError):
            while True:
                values.append(next(quorate.as_completed([other, event], timeout=0)).get(timeout=0))
                if len(values) % 30 == 0:
                    pause(len(values))
        return values

    async def drain_async(has_restarted: bool = False) -> list[int]:
        if not has_restarted:
            quorate.restart(True)
        await start
        values: list[int] = []
        with contextlib.suppress(TimeoutError):
            while True:
                async with asyncio.timeout(0.001):
                    values.append(await (await anext(aiter(quorate.as_completed([other, event])))))
        return values

    body: Any = drain_async if is_async else drain
    cluster.register(workflow := quorate.workflow("unread.drain")(body))
    cluster.force_replays = forces_replays
    names = ["other" if number % 37 == 36 else "event" for number in range(120)]
    handle = send(cluster, workflow, zip(names, range(120), strict=True))
    cluster.run(1)
    handle.signal(event, 120)
    handle.signal(start)
    assert handle.result() == list(range(121))


def count_entries(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, workflow: Any, backlog: int) -> int:
    """Return how many journal entries are written and loaded for the messages 10 to 30 of a backlog."""
    counts: list[int] = []
    append, load = journals.append, Replay.load

    def count_append(*arguments: Any) -> None:
        counts.append(1)
        append(*arguments)

    def count_load(replay: Replay, entries: Any) -> None:
        counts.append(len(entries))
        load(replay, entries)

    cluster.force_replays = False
    send(cluster, workflow, events(backlog))
    cluster.run(9.5)
    with monkeypatch.context() as patch:
        patch.setattr(journals, "append", count_append)
        patch.setattr(Replay, "load", count_load)
        cluster.run(20)
    cluster.pause("cluster")
    return sum(counts)


@pytest.mark.exhaustive
@pytest.mark.parametrize("ending", ["restart", "return", "raise"])
def test_work_for_one_message_does_not_depend_on_the_backlog(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    read = set()

    @quorate.workflow("unread.mailbox")
    def mailbox() -> None:
        read.add(event.get())
        quorate.sleep(1)
        if ending == "restart":
            quorate.restart()
        if ending == "raise":
            raise ConnectionError

    cluster.register(mailbox)
    assert count_entries(cluster, monkeypatch, mailbox, 1_000) < 20 * 100
    assert read == set(range(30))
    assert list_runs(cluster)[-1].workflow.unread_signals == 970
    if ending != "restart":
        first = cluster.journal(list_runs(cluster)[0].id)
        assert sum([entry.start_bytes > 0 for entry in first]) < 20
    for _ in range(2 if ending == "restart" else 1):  # Only a run that was started for the backlog discards it.
        mailbox.find(unique_key="ada").cancel(force=True)
    cluster.resume("cluster")


def test_backlog_counts_towards_the_limit_of_the_journal(cluster: Cluster) -> None:
    @quorate.workflow("unread.full")
    def full(has_restarted: bool = False) -> None:
        if not has_restarted:
            quorate.restart(True)
        quorate.sleep(DAY)

    cluster.register(full)
    set_journal_limit(cluster, 50)
    handle = send(cluster, full, events(49))
    cluster.run(1)
    with pytest.raises(quorate.RequestRejectedError):
        cluster.connect(timeout=1).signal(handle.id, event, 49)


def test_retry_reads_the_plain_signals_of_a_backlog_whose_others_were_passed_on(cluster: Cluster) -> None:
    outage = [True]

    @quorate.workflow("unread.mixed")
    def mixed(stage: str = "next run") -> list[int]:
        if stage == "first":
            start.get()
            quorate.restart("restarted")
        if stage == "restarted" and outage:
            raise ConnectionError
        values: list[int] = []
        with contextlib.suppress(TimeoutError):
            while True:
                values.append(event.get(timeout=0))
        return values

    cluster.register(mixed)
    first = mixed.options(unique_key="ada").submit("first")
    for number in range(50):
        if number % 2:
            first.signal(event, number)
        else:
            mixed.options(unique_key="ada").signal_with_start(event, number)
    first.signal(start)
    assert first.exception()
    assert cluster.task(list_runs(cluster)[0].workflow.next_run).result() == list(range(0, 50, 2))
    outage.clear()
    cluster.retry(first.id)
    assert first.result() == list(range(1, 50, 2))


# --- Signals that no run has read ---


class Shop:
    """An entity whose first step fails during an outage, before it has read a signal."""

    def __init__(self, cluster: Cluster, ending: str = "raise") -> None:
        self.is_up = False
        self.booked: list[int] = []

        @quorate.step
        def connect() -> bool:
            if not self.is_up and ending == "raise":
                raise ConnectionError
            return self.is_up

        @quorate.step
        def book(number: int) -> None:
            self.booked.append(number)

        @quorate.workflow("unread.account")
        def account() -> None:
            if not connect():
                quorate.sleep(DAY if ending == "deadline" else 0)
                return
            while True:
                book(event.get())

        cluster.register(account)
        self.account = account


@pytest.mark.exhaustive
@pytest.mark.parametrize("action", ["single", "bulk", "bulk beside a new run"])
@pytest.mark.parametrize("ending", ["raise", "return", "deadline"])
def test_retry_recovers_the_signals_that_no_run_has_read(cluster: Cluster, ending: str, action: str) -> None:
    shop = Shop(cluster, ending)
    send(
        cluster, shop.account, events(40), **({"deadline": 60, "at_deadline": "cancel"} if ending == "deadline" else {})
    )
    cluster.run(10 * DAY)
    holder = list_runs(cluster)[-1]
    assert (holder.state, holder.workflow.dropped_signals, count_dropped(cluster)) == ("failed", 40, 40)
    assert holder.error.type == ("ConnectionError" if ending == "raise" else "SignalsNotRead")
    shop.is_up = True
    expected = list(range(40))
    if action == "bulk beside a new run":
        shop.account.options(unique_key="ada").signal_with_start(event, -1)
        expected.insert(0, -1)
    if action == "single":
        cluster.retry(holder.id)
    else:
        cluster.bulk.retry(handler="unread.account")
    cluster.run(30)
    assert (shop.booked, count_dropped(cluster)) == (expected, 0)


@pytest.mark.parametrize("ending", ["purge", "expiry"])
def test_dropped_signals_are_counted_for_as_long_as_their_run_is_kept(cluster: Cluster, ending: str) -> None:
    send(cluster, Shop(cluster).account, events(3))
    cluster.run(29 * DAY)
    assert count_dropped(cluster) == 3
    if ending == "purge":
        cluster.bulk.purge(state="failed")
    else:
        cluster.run(2 * DAY)
    assert count_dropped(cluster) == 0


def test_cancelled_failure_handler_leaves_the_dropped_signals_recoverable(cluster: Cluster) -> None:
    @quorate.task("unread.report")
    def report() -> None:
        quorate.current().sleep(10)

    shop = Shop(cluster)
    cluster.register(report)
    send(cluster, shop.account, events(1), on_failure=report.request())
    cluster.run(15)
    second = shop.account.find(unique_key="ada")
    second.cancel()
    cluster.run(5)
    shop.is_up = True
    cluster.retry(second.id)
    cluster.run(5)
    assert shop.booked == [0]


@pytest.mark.parametrize("has_new_run", [False, True])
@pytest.mark.parametrize("from_", [None, "start"])
def test_retry_of_a_saga_recovers_the_dropped_signals(cluster: Cluster, has_new_run: bool, from_: Any) -> None:
    outage, booked = [True], []

    @quorate.step
    def note(number: int) -> None:
        booked.append(number)

    @quorate.workflow("unread.saga")
    def saga() -> None:
        with quorate.saga():
            check()
        while True:
            note(event.get())

    @quorate.step
    def check() -> None:
        if outage:
            raise ConnectionError

    check.compensation(quorate.step("uncheck")(lambda: None))
    cluster.register(saga)
    send(cluster, saga, events(20))
    cluster.run(60)
    outage.clear()
    holder = list_runs(cluster)[-1]
    if has_new_run:
        saga.options(unique_key="ada").submit()
    cluster.retry(holder.id, from_=from_)
    cluster.run(60)
    assert (booked, count_dropped(cluster)) == (list(range(20)), 0)


def test_forced_cancellation_discards_and_reports_the_inherited_signals(cluster: Cluster) -> None:
    @quorate.workflow("unread.slow")
    def slow() -> None:
        while True:
            event.get()
            quorate.sleep(10)
            quorate.restart()

    cluster.register(slow)
    send(cluster, slow, events(40))
    for _ in range(2):
        cluster.run(15)
        slow.find(unique_key="ada").cancel(force=True)
    cluster.run(60)
    assert [(run.state, run.workflow.dropped_signals) for run in list_runs(cluster)] == [
        ("cancelled", 0),
        ("cancelled", 36),
    ]
    assert count_dropped(cluster) == 0
