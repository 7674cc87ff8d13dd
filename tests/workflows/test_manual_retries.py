"""A manual retry keeps a task's ID, and with it its keys, its dependents and its place in a bulk action."""

import asyncio
import contextlib
from collections import Counter
from datetime import timedelta
from typing import Any

import pytest

import quorate
from quorate.node.http.tasks import bulk
from quorate.testing import Cluster

HOUR = timedelta(hours=1)
ITEM = quorate.Signal("item", int)
CHECKOUT = quorate.Signal("checkout", int)


class Shop:
    """Declares the handlers of a shop whose carrier is down, except for the orders in `shippable`."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.is_up = False
        self.shippable: set[int] = set()
        self.charges: Counter[int] = Counter()
        self.shipped: list[int] = []
        self.call_ids: list[str] = []

        @quorate.task("shop.charge")
        def charge(order: int, count: int) -> None:
            self.call_ids.append(quorate.current().task)
            self.charges[order] += count
            cluster.effect("charge")

        @quorate.task("shop.refund")
        def refund(order: int, count: int) -> None:
            charge(order, -count)

        charge.compensation(refund)

        @quorate.task("shop.ship")
        def ship(order: int) -> int:
            if not self.is_up and order not in self.shippable:
                raise ConnectionError
            self.shipped.append(order)
            return order

        def sell(order: int) -> int:
            with quorate.saga():
                charge(order, 1)
                return ship(order)

        @quorate.workflow("shop.saga")
        def saga(order: int) -> int:
            return sell(order)

        @quorate.workflow("shop.plain")
        def plain(order: int) -> int:
            charge(order, 1)
            return ship(order)

        self.charge, self.ship, self.sell, self.saga, self.plain = charge, ship, sell, saga, plain
        self.refund = refund
        cluster.register(charge, refund, ship, saga, plain)

    def repair(self, from_: Any = None) -> tuple[int, dict[str, int]]:
        """End the outage and retry everything. Check the preview, and return the retried and the left tasks."""
        self.cluster.run(HOUR)
        self.is_up = True
        preview = self.cluster.bulk.preview("retry", all=True, from_=from_)
        report = self.cluster.bulk.retry(all=True, from_=from_)
        assert (preview.done, preview.reasons) == (report.done, report.reasons)
        self.cluster.run(HOUR)
        return report.done, report.reasons


@pytest.fixture
def shop(cluster: Cluster) -> Shop:
    return Shop(cluster)


def test_one_bulk_action_repairs_plain_workflows_and_sagas(cluster: Cluster, shop: Shop) -> None:
    for order in range(6):
        (shop.plain if order % 3 else shop.saga).submit(order)
    cluster.run(HOUR)
    groups = cluster.bulk.preview("retry", error="ConnectionError").groups
    assert [(group.count, group.effect, group.needs) for group in groups] == [
        (4, "continue at `shop.ship`", None),
        (2, "continue at `shop.charge`", None),
    ]

    assert shop.repair() == (6, {})
    assert shop.repair() == (0, {})
    assert sorted(shop.shipped) == list(range(6))
    assert shop.charges == dict.fromkeys(range(6), 1)
    assert len(set(shop.call_ids)) == len(shop.call_ids)


@pytest.mark.parametrize("from_", [None, "start"])
def test_repeated_retry_has_no_effect_through_any_peer(cluster: Cluster, shop: Shop, from_: Any) -> None:
    failed = shop.saga.submit(1)
    failed.exception()
    shop.is_up = True
    failed.retry(from_=from_)
    for peer in cluster.peers:
        with pytest.raises(quorate.ConflictError, match="was already retried"):
            cluster.via(peer).retry(failed.id, from_=from_)
        cluster.run(HOUR)
    assert cluster.bulk.retry(ids=[failed.id], from_=from_).reasons == {"already_retried": 1}
    assert (failed.result(), shop.shipped) == (1, [1])


def test_slower_bulk_action_leaves_a_workflow_that_has_failed_again(cluster: Cluster, shop: Shop) -> None:
    failed = shop.plain.submit(1)
    failed.exception()
    slower = cluster.bulk.preview("retry", all=True, from_="start")
    assert cluster.bulk.retry(all=True, from_="start").done == 1
    failed.exception()
    assert cluster.bulk.retry(all=True, from_="start", cursor=slower.cursor).reasons == {"already_retried": 1}
    assert shop.charges == {1: 2}


@pytest.mark.parametrize("from_", [None, "start"])
def test_retry_keeps_the_key_and_the_options_but_not_a_past_deadline(cluster: Cluster, shop: Shop, from_: Any) -> None:
    options: dict[str, Any] = {"key": "order-1", "labels": {"shop": "a"}, "priority": 7, "queue": "orders"}
    submit = shop.saga.options(**options, deadline=cluster.wall_time + HOUR / 2, at_deadline="cancel").submit
    failed = submit(1)
    shop.repair(from_)
    task = shop.saga.find(key="order-1").info()
    assert (task.id, task.state, task.deadline) == (failed.id, "succeeded", None)
    assert (task.labels, task.priority, task.queue) == ({"shop": "a"}, 7, "orders")
    assert submit(1).id == failed.id
    assert "retried" in [event.kind for event in cluster.diagnostics.timeline(failed.id)]


def test_dependents_are_repaired_with_a_workflow_that_has_failed_again(cluster: Cluster, shop: Shop) -> None:
    @quorate.task("shop.double")
    def double(number: int) -> int:
        return 2 * number

    cluster.register(double)
    last = double.submit(double.submit(shop.saga.submit(5).output).output)
    cluster.run(HOUR)
    assert cluster.bulk.retry(all=True).done == 3
    assert last.exception() is not None
    assert shop.repair() == (3, {})
    assert (last.result(), shop.charges[5]) == (20, 1)


def test_dependent_can_be_retried_weeks_after_its_dependency_has_succeeded(cluster: Cluster, shop: Shop) -> None:
    failed = shop.saga.submit(5)
    dependent = cluster.submit("shop.ship", order=failed)
    cluster.run(HOUR)
    shop.is_up = True
    failed.retry().result()
    cluster.run(timedelta(days=20))
    assert dependent.retry().result() == 5


def test_retry_waits_until_the_abandoned_child_workflows_have_cleaned_up(cluster: Cluster, shop: Shop) -> None:
    @quorate.workflow("shop.hold")
    def hold() -> None:
        try:
            quorate.sleep(10 * HOUR)
        finally:
            quorate.sleep(HOUR / 2)

    @quorate.workflow("shop.parent")
    def parent() -> None:
        hold.submit()
        shop.sell(1)

    cluster.register(hold, parent)
    parent.submit().exception()
    assert cluster.bulk.preview("retry", all=True).reasons == {"children_running": 1}
    assert cluster.bulk.retry(all=True).reasons == {"children_running": 1}
    assert shop.repair() == (1, {})


def test_retries_with_one_unique_key_run_in_order_behind_its_holder(cluster: Cluster, shop: Shop) -> None:
    @quorate.workflow("shop.account")
    def account(order: int) -> None:
        if order == 9:
            CHECKOUT.get()
        (shop.sell if order % 2 else shop.ship)(order)

    cluster.register(account)
    handles = []
    for order in range(4):
        handles.append(account.options(unique_key="ada").submit(order))
        handles[-1].exception()
    holder = account.options(unique_key="ada").submit(9)
    assert shop.repair() == (4, {})
    assert (shop.shipped, handles[0].info().reason) == ([], "unique_key")
    assert account.find(unique_key="ada").id == holder.id

    handles[2].cancel()
    holder.signal(CHECKOUT, 0)
    cluster.run(HOUR)
    assert shop.shipped == [9, 0, 1, 3]


@pytest.mark.parametrize("newer", ["succeeded", "failed", "cancelled", "waiting", "expired", "purged"])
def test_debounced_task_is_not_retried_after_a_newer_one(cluster: Cluster, shop: Shop, newer: str) -> None:
    shop.ship.options(unique_key="tea", debounce=1).submit(1).exception()
    shop.shippable = set() if newer == "failed" else {2}
    second = shop.ship.options(unique_key="tea", debounce=1.5 * HOUR if newer == "waiting" else 60).submit(2)
    if newer == "cancelled":
        second.cancel()
    cluster.run(timedelta(days=10 if newer == "expired" else 0))
    cluster.run(60)
    if newer == "purged":
        second.result()
        assert cluster.bulk.purge(state="succeeded").done == 1
    assert shop.repair() == (int(newer == "failed"), {"superseded_task": 1})
    assert shop.shipped == ([] if newer == "cancelled" else [2])


def test_latest_debounced_task_can_be_retried_for_as_long_as_it_is_retained(cluster: Cluster, shop: Shop) -> None:
    shop.ship.options(unique_key="tea", debounce=1).submit(1).exception()
    cluster.run(timedelta(days=20))
    assert shop.repair() == (1, {})


def test_bulk_retry_waits_for_the_quota_of_its_namespace(cluster: Cluster, shop: Shop) -> None:
    for order in range(12):
        shop.saga.submit(order)
    cluster.run(HOUR)
    cluster.namespaces.set("default", live=3)
    assert shop.repair() == (12, {})
    assert sorted(shop.shipped) == list(range(12))


def test_bulk_retry_without_capacity_stops_before_the_first_task_that_it_leaves(cluster: Cluster, shop: Shop) -> None:
    for order in range(5):
        shop.ship.submit(order).exception()
    shop.is_up = True
    cluster.namespaces.set("default", live=2)
    cluster.pause("cluster")
    report = cluster.bulk.retry(all=True)
    assert (report.done, report.refused, report.stopped) == (2, 0, "quota")
    cluster.resume("cluster")
    assert report.cursor is not None
    assert cluster.bulk.retry(all=True, cursor=report.cursor).done == 3


@pytest.mark.exhaustive
@pytest.mark.parametrize("victim", ["a", "b", "c"])
def test_bulk_retry_completes_although_a_peer_is_killed(
    cluster: Cluster, shop: Shop, victim: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for order in range(20):
        (shop.plain if order % 3 else shop.saga).submit(order)
    cluster.run(HOUR)
    shop.is_up = True
    monkeypatch.setattr(bulk, "BATCH_SIZE", 3)
    cluster.when("charge", lambda _: cluster.kill(victim))
    report = cluster.bulk.retry(all=True)
    assert (report.refused, report.unknown, report.stopped) == (0, 0, "")
    cluster.run(HOUR)
    runs = [task.state for task in cluster.tasks(workflows=True)]
    assert Counter(runs) == {"succeeded": 20}


# --- signals


def test_retried_cart_keeps_all_its_signals(cluster: Cluster, shop: Shop) -> None:
    @quorate.workflow("shop.cart")
    def cart() -> None:
        total = 0
        while next(quorate.as_completed([ITEM, CHECKOUT])) is ITEM:
            total = 10 * total + ITEM.get()
        shop.sell(10 * total + CHECKOUT.get())

    cluster.register(cart)
    handle = cart.options(unique_key="ada").signal_with_start(ITEM, 1)
    handle.signal(ITEM, 2)
    handle.signal(CHECKOUT, 3)
    assert shop.repair() == (1, {})
    assert shop.shipped == [123]


def test_retry_delivers_again_the_signals_whose_work_was_compensated(cluster: Cluster, shop: Shop) -> None:
    @quorate.workflow("shop.cart")
    def cart() -> None:
        with quorate.saga():
            while item := ITEM.get():
                shop.charge(item, 1)
            shop.ship(0)

    cluster.register(cart)
    handle = cart.submit()
    for item in (1, 2, 0):
        handle.signal(ITEM, item)
    assert shop.repair() == (0, {"needs_choice": 1})
    assert shop.repair("failure") == (1, {})
    assert (shop.charges, shop.shipped) == ({1: 1, 2: 1}, [0])


@pytest.mark.parametrize("with_start", [True, False])
def test_entity_repeats_no_message_that_it_had_completed(cluster: Cluster, shop: Shop, with_start: bool) -> None:
    @quorate.workflow("shop.entity")
    def entity() -> None:
        with contextlib.suppress(TimeoutError):
            while True:
                shop.sell(ITEM.get(timeout=60))

    cluster.register(entity)
    shop.shippable = {0, 1}
    cluster.pause("cluster")
    handle = entity.options(unique_key="ada").submit()
    for order in range(5):
        if with_start:
            entity.options(unique_key="ada").signal_with_start(ITEM, order)
        else:
            handle.signal(ITEM, order)
    cluster.resume("cluster")
    assert shop.repair() == (3 if with_start else 1, {})
    assert (shop.shipped, shop.charges) == (list(range(5)), dict.fromkeys(range(5), 1))


def test_entity_keeps_its_settings_and_does_not_read_an_earlier_approval_again(cluster: Cluster, shop: Shop) -> None:
    offset = quorate.Signal("offset", int)

    @quorate.workflow("shop.entity")
    def entity() -> None:
        base = offset.get()
        while order := ITEM.get():
            shop.sell(base + order)
            shop.ship(CHECKOUT.get())

    cluster.register(entity)
    shop.shippable = {101, 7}
    handle = entity.submit()
    for signal, value in ((offset, 100), (ITEM, 1), (CHECKOUT, 7), (ITEM, 2)):
        handle.signal(signal, value)
    assert shop.repair() == (1, {})
    assert shop.shipped == [101, 7, 102]


def test_entity_with_parallel_messages_repeats_only_the_one_that_failed(cluster: Cluster, shop: Shop) -> None:
    async def sell(order: int) -> None:
        async with quorate.saga():
            await shop.charge.submit(order, 1)
            await asyncio.sleep(60 if order == 2 else 1)
            await shop.ship.submit(order)

    @quorate.workflow("shop.entity")
    async def entity() -> None:
        async with asyncio.TaskGroup() as group:
            while True:
                group.create_task(sell(await ITEM))

    cluster.register(entity)
    shop.shippable = {1, 3}
    handle = entity.submit()
    for order in (1, 2, 3):
        handle.signal(ITEM, order)
    assert shop.repair() == (1, {})
    assert (sorted(shop.shipped), shop.charges) == ([1, 2, 3], {1: 1, 2: 1, 3: 1})


@pytest.mark.quorate(peers=1)
@pytest.mark.parametrize(
    "selection",
    [
        {"error": "ConnectionError"},
        {"open_failures": True},
        {"failure_group": "default/shop.saga,shop.ship,ConnectionError"},
    ],
    ids=["error", "open", "group"],
)
def test_retry_of_a_failure_includes_the_tasks_that_were_skipped_for_it(
    cluster: Cluster, shop: Shop, selection: dict[str, Any]
) -> None:
    first = shop.saga.submit(1)
    shop.ship.options(after=[shop.plain.options(after=[first]).submit(2)]).submit(3).exception()
    unwanted = shop.ship.options(held=True).submit(4)
    stranded = shop.ship.options(after=[unwanted]).submit(5)
    unwanted.cancel()
    cluster.run(HOUR)
    assert cluster.diagnostics.open_failures().total == 4
    assert cluster.bulk.purge(ids=[stranded.id]).done == 1
    shop.is_up = True
    assert cluster.bulk.preview("retry", **selection).done == 3
    assert cluster.bulk.retry(**selection).done == 3
    cluster.run(HOUR)
    assert shop.shipped == [1, 2, 3]


@pytest.mark.quorate(peers=1)
@pytest.mark.parametrize("is_child", [False, True])
def test_selecting_every_failed_task_repeats_each_call_once(cluster: Cluster, shop: Shop, is_child: bool) -> None:
    @quorate.workflow("shop.parent")
    def parent(order: int) -> int:
        return shop.saga(order)

    cluster.register(parent)
    (parent if is_child else shop.saga).submit(1).exception()
    shop.is_up = True
    assert cluster.bulk.retry(ids=[task.id for task in cluster.tasks(state="failed")]).done == 1
    cluster.run(HOUR)
    assert (shop.shipped, shop.charges) == ([1], {1: 1})


@pytest.mark.quorate(peers=1)
@pytest.mark.parametrize("inner", ["call", "workflow"])
def test_call_of_a_compensated_saga_is_not_retried_alone(cluster: Cluster, shop: Shop, inner: str) -> None:
    @quorate.workflow("shop.deliver")
    def deliver() -> None:
        shop.ship(1)

    @quorate.workflow("shop.outer")
    def outer() -> None:
        with quorate.saga():
            shop.charge(1, 1)
            deliver() if inner == "workflow" else shop.ship(1)

    cluster.register(deliver, outer)
    failed = outer.submit()
    failed.exception()
    shop.is_up = True
    (call,) = cluster.tasks(handler="shop.ship")
    with pytest.raises(quorate.ConflictError, match="has received the error"):
        cluster.retry(call.id)
    assert cluster.bulk.preview("retry", parent=failed.id).reasons == {"call_of_workflow": 1}
    assert shop.repair() == (1, {})
    assert (shop.shipped, shop.charges) == ([1], {1: 1})


@pytest.mark.quorate(peers=1)
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("wait_s", [0, 5, 3_600])
def test_failure_of_an_ignored_child_is_open(cluster: Cluster, shop: Shop, wait_s: int, restarts: bool) -> None:
    @quorate.workflow("shop.notify")
    def notify(is_done: bool = False) -> None:
        if is_done:
            return
        for order in range(35):  # This is more than one write reports.
            shop.ship.submit(order)
        shop.ship.submit(100).exception()
        shop.ship.submit(shop.ship.submit(101)).exception()  # type: ignore[arg-type]
        shop.saga.submit(35)
        if wait_s:
            quorate.sleep(wait_s)
        if restarts:
            quorate.restart(is_done=True)

    cluster.register(notify)
    notify.submit().result()
    cluster.run(HOUR)
    assert Counter(task.handler for task in cluster.tasks(open_failures=True)) == {"shop.ship": 35, "shop.saga": 1}
    assert shop.repair() == (36, {})
    assert (sorted(shop.shipped), shop.charges) == (list(range(36)), {35: 1})
    assert not list(cluster.tasks(open_failures=True))


@pytest.mark.quorate(peers=1)
@pytest.mark.parametrize("is_child", [False, True])
@pytest.mark.parametrize("refunds", [False, True])
def test_workflow_is_resumed_unless_its_failure_handler_compensates(
    cluster: Cluster, shop: Shop, refunds: bool, is_child: bool
) -> None:
    with pytest.raises(ValueError, match="must be a task"):
        quorate.workflow("shop.invalid", compensates=True)(lambda: None)

    @quorate.task("shop.give_up", compensates=refunds)
    def give_up() -> None:
        shop.charges[1] -= refunds

    order = shop.plain.options(on_failure=give_up.request())

    @quorate.workflow("shop.parent")
    def parent(number: int) -> None:
        order.submit(number).result()

    cluster.register(give_up, parent)
    (parent if is_child else order).submit(1).exception()
    assert cluster.bulk.preview("retry", all=True).reasons == ({"needs_choice": 1} if refunds else {})
    assert shop.repair(("failure" if is_child else "start") if refunds else None) == (1, {})
    assert (shop.shipped, shop.charges) == ([1], {1: 1})


@pytest.mark.quorate(peers=1)
@pytest.mark.parametrize("inner", ["call", "workflow"])
def test_call_is_not_retried_while_its_saga_compensates(cluster: Cluster, shop: Shop, inner: str) -> None:
    @quorate.workflow("shop.deliver")
    def deliver() -> None:
        shop.ship(1)

    @quorate.workflow("shop.pay")
    def pay() -> None:
        shop.charge(1, 1)

    @pay.compensation
    @quorate.workflow("shop.repay")
    def refund() -> None:
        quorate.sleep(HOUR / 2)
        shop.charge(1, -1)

    @quorate.workflow("shop.outer")
    def outer() -> None:
        with quorate.saga():
            pay()
            deliver() if inner == "workflow" else shop.ship(1)

    cluster.register(deliver, pay, refund, outer)
    running = outer.submit()
    cluster.run(60)
    shop.is_up = True
    (call,) = cluster.tasks(handler="shop.ship")
    with pytest.raises(quorate.ConflictError, match="has received the error"):
        cluster.retry(call.id)
    assert cluster.bulk.preview("retry", parent=running.id).reasons == {"call_of_workflow": 1}
    assert shop.repair() == (1, {})
    assert (shop.shipped, shop.charges) == ([1], {1: 1})


# --- the retention of children


def declare_slow_parent(cluster: Cluster, shop: Shop) -> Any:
    """Declare a chain of workflows in which each one notices the failure of its child only after some days."""

    @quorate.workflow("shop.parent")
    def parent(days: list[int], note: str) -> int:
        shop.charge(100 + len(days), 1)
        if not days:
            return shop.ship(len(note))
        child = parent.submit(days[1:], note + ".")
        quorate.sleep(timedelta(days=sum(days)))
        return int(child.result())

    cluster.register(parent)
    return parent


@pytest.mark.quorate(peers=1)
@pytest.mark.parametrize("size", [1, 2_000_000])
def test_failed_child_workflow_is_continued_for_as_long_as_it_is_retained(
    cluster: Cluster, shop: Shop, size: int
) -> None:
    failed = declare_slow_parent(cluster, shop).submit([20], "x" * size)
    cluster.run(timedelta(days=30) - 2 * HOUR)
    assert shop.repair() == (1, {})
    assert (failed.result(), shop.charges) == (size + 1, {100: 1, 101: 1})


@pytest.mark.quorate(peers=1)
@pytest.mark.parametrize("days", [[20], [0, 20]], ids=["child", "grandchild"])
def test_retry_that_needs_an_expired_child_workflow_says_so(cluster: Cluster, shop: Shop, days: list[int]) -> None:
    failed = declare_slow_parent(cluster, shop).submit(days, "")
    cluster.run(timedelta(days=35))
    with pytest.raises(quorate.ConflictError, match=r"repeat all of `shop\.parent`, whose journal has expired"):
        failed.retry()
    assert shop.repair("failure") == (1, {})
    assert shop.charges == dict.fromkeys(range(101, 101 + len(days)), 1) | {100: 2}


@pytest.mark.quorate(peers=1)
def test_child_workflow_that_expires_while_the_retry_waits_is_not_repeated(cluster: Cluster, shop: Shop) -> None:
    failed = declare_slow_parent(cluster, shop).submit([0], "")
    cluster.run(timedelta(days=29))
    cluster.pause("cluster")
    failed.retry()
    cluster.run(timedelta(days=5))
    shop.is_up = True
    cluster.resume("cluster")
    assert "has expired" in str(failed.exception())
    assert shop.charges == {100: 1, 101: 1}


@pytest.mark.quorate(peers=1)
def test_ignored_child_whose_journal_has_expired_starts_again_only_by_choice(cluster: Cluster, shop: Shop) -> None:
    @quorate.workflow("shop.parent")
    def parent() -> None:
        shop.plain.submit(1)
        quorate.sleep(timedelta(days=20))

    cluster.register(parent)
    parent.submit()
    cluster.run(timedelta(days=35))
    assert shop.repair("failure") == (0, {"needs_choice": 1})
    assert shop.repair("start") == (1, {})
    assert (shop.shipped, shop.charges) == ([1], {1: 2})


@pytest.mark.quorate(peers=1)
@pytest.mark.parametrize("action", ["cancel", "escalate"])
def test_retry_removes_a_deadline_that_has_passed_and_keeps_a_later_one(
    cluster: Cluster, shop: Shop, action: Any
) -> None:
    handlers = (shop.ship, shop.plain, shop.saga)
    for order, handler in enumerate(handlers):
        handler.options(deadline=HOUR / 2, at_deadline=action).submit(order)
    timely = shop.ship.options(deadline=5 * HOUR, at_deadline=action).submit(3)
    deadline = timely.info().deadline

    assert shop.repair() == (4, {})
    assert sorted(shop.shipped) == [0, 1, 2, 3]
    assert {task.priority for task in cluster.tasks()} == {0}
    assert timely.info().deadline == deadline


@pytest.mark.quorate(peers=1)
def test_retry_is_rejected_while_a_child_workflow_compensates(cluster: Cluster, shop: Shop) -> None:
    @quorate.step
    def pay(order: int, count: int) -> None:
        shop.charges[order] += count

    pay.compensation(shop.refund.options(delay=600))

    @quorate.workflow("shop.reserve")
    def reserve() -> str:
        with quorate.saga():
            pay(1, 1)
            quorate.sleep(600)
        return "reserved"

    @quorate.workflow("shop.parent")
    def parent() -> str:
        reservation = reserve.submit()
        quorate.sleep(10)
        shop.ship(1)
        try:
            return reservation.result()
        except Exception:  # noqa: BLE001
            return "sold out"

    cluster.register(reserve, parent)
    handle = parent.submit()
    handle.exception()
    shop.is_up = True
    assert cluster.bulk.preview("retry", all=True).reasons == {"children_running": 1}
    with pytest.raises(quorate.ConflictError, match="calls that it has left have stopped"):
        handle.retry()
    cluster.run(HOUR)
    assert handle.retry().result() == "reserved"
    assert (shop.shipped, shop.charges) == ([1], {1: 1})


@pytest.mark.quorate(peers=1)
def test_skipped_task_is_an_open_failure_until_it_is_retried(cluster: Cluster, shop: Shop) -> None:
    first = shop.ship.options(delay=5).submit(1)
    early = shop.ship.options(after=[first]).submit(2)
    cluster.run(HOUR)
    late = shop.ship.options(after=[first]).submit(3)
    shop.is_up = True
    assert first.retry().result() == 1
    assert {task.id for task in cluster.tasks(open_failures=True)} == {early.id, late.id}

    (group,) = cluster.diagnostics.open_failures().groups
    assert (group.name, group.count) == ("default/shop.ship,DependencyFailed", 2)
    assert cluster.bulk.retry(failure_group=group.name).done == 2
    assert (early.result(), late.result(), cluster.diagnostics.open_failures().total) == (2, 3, 0)


@pytest.mark.quorate(peers=1)
def test_retry_of_a_failure_includes_a_dependent_that_has_run_its_failure_handler(cluster: Cluster, shop: Shop) -> None:
    first = shop.ship.options(delay=5).submit(1)
    second = shop.ship.options(after=[first], on_failure=shop.charge.request(2, 0)).submit(2)
    shop.ship.options(after=[second]).submit(3)
    cluster.run(HOUR)
    shop.is_up = True
    assert cluster.bulk.retry(failure_group="default/shop.ship,ConnectionError").done == 3
    cluster.run(HOUR)
    assert shop.shipped == [1, 2, 3]
