"""A retry resumes the workflows that can be resumed, and with `rerun` runs the others again from the start."""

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

        @quorate.task("shop.ship")
        def ship(order: int) -> int:
            if not self.is_up and order not in self.shippable:
                raise ConnectionError
            self.shipped.append(order)
            return order

        def sell(order: int) -> int:
            with quorate.saga() as undo:
                undo(charge, order, -1)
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
        cluster.register(charge, ship, saga, plain)

    def repair(self) -> tuple[int, int, dict[str, int]]:
        """End the outage and retry everything. Check the preview, and return the resumed, rerun and left tasks."""
        self.cluster.run(HOUR)
        self.is_up = True
        preview = self.cluster.bulk.preview("retry", all=True, rerun=True)
        report = self.cluster.bulk.retry(all=True, rerun=True)
        assert (preview.done, preview.rerun, preview.reasons) == (report.done, report.rerun, report.reasons)
        self.cluster.run(HOUR)
        return report.done - report.rerun, report.rerun, report.reasons


@pytest.fixture
def shop(cluster: Cluster) -> Shop:
    return Shop(cluster)


def links_of(handle: quorate.Handle[Any]) -> tuple[str | None, str | None]:
    workflow = handle.info().workflow
    assert workflow is not None
    return workflow.rerun_of, workflow.rerun_as


def count_consumed(handle: quorate.Handle[Any]) -> int:
    workflow = handle.info().workflow
    assert workflow is not None
    return workflow.consumed_signals


def test_one_bulk_action_resumes_some_workflows_and_runs_the_others_again(cluster: Cluster, shop: Shop) -> None:
    for order in range(6):
        (shop.plain if order % 3 else shop.saga).submit(order)
    cluster.run(HOUR)
    preview = cluster.bulk.preview("retry", error="ConnectionError")
    assert (preview.matched, preview.done, preview.rerun, preview.reasons) == (6, 4, 0, {"not_retryable": 2})

    assert shop.repair() == (4, 2, {})
    assert shop.repair() == (0, 0, {})
    assert sorted(shop.shipped) == list(range(6))
    assert shop.charges == dict.fromkeys(range(6), 1)
    assert len(set(shop.call_ids)) == len(shop.call_ids)


def test_repeated_rerun_returns_the_same_run_through_any_peer_at_any_time(cluster: Cluster, shop: Shop) -> None:
    failed = shop.saga.submit(1)
    failed.exception()
    with pytest.raises(quorate.ConflictError, match=r"its compensations have run.*`rerun`"):
        failed.retry()
    shop.is_up = True
    run = failed.retry(rerun=True)
    assert run.result() == 1
    assert (links_of(failed), links_of(run)) == ((None, run.id), (failed.id, None))
    for peer in cluster.peers:
        assert cluster.via(peer).retry(failed.id, rerun=True).id == run.id
        cluster.run(HOUR)

    cluster.run(timedelta(days=10))  # The successful run leaves the history before the failure.
    with pytest.raises(quorate.ConflictError, match=f"already been run again as {run.id}"):
        failed.retry(rerun=True)
    assert cluster.bulk.retry(ids=[failed.id], rerun=True).reasons == {"already_rerun": 1}
    assert shop.shipped == [1]


def test_rerun_keeps_the_options_but_not_the_key_or_a_past_deadline(cluster: Cluster, shop: Shop) -> None:
    options: dict[str, Any] = {"key": "order-1", "labels": {"shop": "a"}, "priority": 7, "queue": "orders"}
    submit = shop.saga.options(**options, deadline=cluster.wall_time + HOUR / 2, at_deadline="cancel").submit
    failed = submit(1)
    shop.repair()
    run = shop.saga.find(key="order-1").info()
    assert (run.id, run.state, run.key, run.deadline) == (links_of(failed)[1], "succeeded", None, None)
    assert (run.labels, run.priority, run.queue) == ({"shop": "a"}, 7, "orders")
    assert submit(1).id == failed.id


def test_dependents_follow_a_rerun_that_has_failed_again(cluster: Cluster, shop: Shop) -> None:
    @quorate.task("shop.double")
    def double(number: int) -> int:
        return 2 * number

    cluster.register(double)
    last = double.submit(double.submit(shop.saga.submit(5).output).output)
    cluster.run(HOUR)
    assert cluster.bulk.retry(all=True, rerun=True).done == 3
    assert last.exception() is not None
    assert shop.repair() == (2, 1, {})
    assert (last.result(), shop.charges[5]) == (20, 1)


def test_dependent_can_be_retried_weeks_after_the_rerun_has_succeeded(cluster: Cluster, shop: Shop) -> None:
    failed = shop.saga.submit(5)
    dependent = cluster.submit("shop.ship", order=failed)
    cluster.run(HOUR)
    shop.is_up = True
    failed.retry(rerun=True).result()
    cluster.run(timedelta(days=20))
    assert dependent.retry().result() == 5


def test_parent_is_resumed_and_its_compensated_descendant_runs_again(cluster: Cluster, shop: Shop) -> None:
    @quorate.workflow("shop.parent")
    def parent(depth: int) -> int:
        shop.charge(100 + depth, 1)
        return parent(depth - 1) if depth else shop.saga(1)

    cluster.register(parent)
    failed = parent.submit(1)
    failed.exception()
    assert cluster.bulk.preview("retry", all=True).reasons == {"not_retryable": 1}
    with pytest.raises(quorate.ConflictError, match="a child workflow"):
        failed.retry()
    assert failed.retry(rerun=True).exception() is not None

    assert shop.repair() == (0, 1, {})
    assert (failed.result(), shop.charges) == (1, {101: 1, 100: 1, 1: 1})
    assert len(set(shop.call_ids)) == len(shop.call_ids)


def test_child_that_was_run_again_alone_is_not_repeated_by_its_parent(cluster: Cluster, shop: Shop) -> None:
    @quorate.workflow("shop.parent")
    def parent() -> int:
        return shop.saga(1)

    cluster.register(parent)
    failed = parent.submit()
    failed.exception()
    (child,) = cluster.tasks(handler="shop.saga")
    (call,) = cluster.tasks(handler="shop.ship")
    assert child.failed_workflow == call.failed_workflow == failed.id
    shop.is_up = True
    (warning,) = cluster.retry(child.id, rerun=True).warnings
    assert f"retry the workflow {failed.id}" in warning
    assert shop.repair() == (1, 0, {})
    assert (failed.result(), shop.shipped) == (1, [1])


def test_rerun_waits_until_the_abandoned_children_have_cleaned_up(cluster: Cluster, shop: Shop) -> None:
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
    assert cluster.bulk.preview("retry", all=True, rerun=True).reasons == {"children_running": 1}
    assert cluster.bulk.retry(all=True, rerun=True).reasons == {"children_running": 1}
    assert shop.repair() == (0, 1, {})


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
    assert shop.repair() == (2, 2, {})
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
    assert shop.repair() == (int(newer == "failed"), 0, {"superseded_task": 1})
    assert shop.shipped == ([] if newer == "cancelled" else [2])
    assert not list(cluster.tasks(open_failures=True))


def test_latest_debounced_task_can_be_retried_for_as_long_as_it_is_retained(cluster: Cluster, shop: Shop) -> None:
    shop.ship.options(unique_key="tea", debounce=1).submit(1).exception()
    cluster.run(timedelta(days=20))
    assert shop.repair() == (1, 0, {})


def test_bulk_retry_waits_for_the_quota_of_its_namespace(cluster: Cluster, shop: Shop) -> None:
    for order in range(12):
        shop.saga.submit(order)
    cluster.run(HOUR)
    cluster.namespaces.set("default", live=3)
    assert shop.repair() == (0, 12, {})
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
    report = cluster.bulk.retry(all=True, rerun=True)
    assert (report.refused, report.unknown, report.stopped) == (0, 0, "")
    cluster.run(HOUR)
    runs = [task.state for task in cluster.tasks(workflows=True)]
    assert Counter(runs) == {"succeeded": 20, "failed": 7}


# --- signals


def test_rerun_of_a_cart_receives_all_its_signals(cluster: Cluster, shop: Shop) -> None:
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
    assert shop.repair() == (0, 1, {})
    assert shop.shipped == [123]


def test_rerun_receives_the_signals_whose_work_was_compensated(cluster: Cluster, shop: Shop) -> None:
    @quorate.workflow("shop.cart")
    def cart() -> None:
        with quorate.saga() as undo:
            while item := ITEM.get():
                undo(shop.charge, item, -1)
                shop.charge(item, 1)
            shop.ship(0)

    cluster.register(cart)
    handle = cart.submit()
    for item in (1, 2, 0):
        handle.signal(ITEM, item)
    assert shop.repair() == (0, 1, {})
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
    assert shop.repair() == (0, 3 if with_start else 1, {})
    assert (shop.shipped, shop.charges) == (list(range(5)), dict.fromkeys(range(5), 1))


def test_rerun_receives_its_settings_again_but_not_an_earlier_approval(cluster: Cluster, shop: Shop) -> None:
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
    assert shop.repair() == (0, 1, {})
    assert shop.shipped == [101, 7, 102]


def test_entity_with_parallel_messages_repeats_only_the_one_that_failed(cluster: Cluster, shop: Shop) -> None:
    async def sell(order: int) -> None:
        async with quorate.saga() as undo:
            undo(shop.charge, order, -1)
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
    assert shop.repair() == (0, 1, {})
    assert (sorted(shop.shipped), shop.charges) == ([1, 2, 3], {1: 1, 2: 1, 3: 1})


def test_rerun_does_not_apply_an_answered_update_again(cluster: Cluster, shop: Shop) -> None:
    deposit = quorate.Update("deposit", int, int)

    @quorate.workflow("shop.entity")
    def entity() -> None:
        request = deposit.get()
        request.reply(request.value)
        shop.sell(request.value)

    cluster.register(entity)
    failed = entity.submit()
    assert failed.update(deposit, 5) == 5
    assert shop.repair() == (0, 1, {})
    assert count_consumed(failed) == 1
    assert shop.shipped == []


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
    assert cluster.bulk.retry(**selection).reasons == {"not_retryable": 1}
    cluster.run(HOUR)

    assert cluster.bulk.preview("retry", rerun=True, **selection).done == 3
    assert cluster.bulk.retry(rerun=True, **selection).done == 3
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
    assert cluster.bulk.retry(ids=[task.id for task in cluster.tasks(state="failed")], rerun=True).done == 1
    cluster.run(HOUR)
    assert (shop.shipped, shop.charges) == ([1], {1: 1})


@pytest.mark.quorate(peers=1)
def test_call_is_not_retried_after_its_workflow_has_run_again(cluster: Cluster, shop: Shop) -> None:
    failed = shop.saga.submit(1)
    failed.exception()
    shop.is_up = True
    (call,) = cluster.tasks(handler="shop.ship")
    failed.retry(rerun=True).result()
    with pytest.raises(quorate.ConflictError, match="its workflow has been run again"):
        cluster.retry(call.id)
    assert cluster.bulk.retry(parent=failed.id).reasons == {"call_replaced": 1}
    assert shop.shipped == [1]


@pytest.mark.quorate(peers=1)
def test_rerun_receives_the_signals_of_its_own_children_once(cluster: Cluster, shop: Shop) -> None:
    @quorate.workflow("shop.pick")
    def pick(item: int) -> None:
        context = quorate.current()
        assert context.parent is not None
        context.signal(context.parent, ITEM, item)

    @quorate.workflow("shop.pack")
    def pack() -> list[int]:
        items: list[int] = []
        pick(7)
        with contextlib.suppress(TimeoutError):
            while True:
                items.append(ITEM.get(timeout=5))
        shop.sell(1)
        return sorted(items)

    cluster.register(pick, pack)
    failed = pack.submit()
    failed.signal(ITEM, 8)
    failed.exception()
    shop.is_up = True
    assert failed.retry(rerun=True).result() == [7, 8]


@pytest.mark.quorate(peers=1)
@pytest.mark.parametrize("inner", ["call", "workflow"])
def test_call_of_a_compensated_saga_is_not_retried_alone(cluster: Cluster, shop: Shop, inner: str) -> None:
    @quorate.workflow("shop.deliver")
    def deliver() -> None:
        shop.ship(1)

    @quorate.workflow("shop.outer")
    def outer() -> None:
        with quorate.saga() as undo:
            undo(shop.charge, 1, -1)
            shop.charge(1, 1)
            deliver() if inner == "workflow" else shop.ship(1)

    cluster.register(deliver, outer)
    failed = outer.submit()
    failed.exception()
    shop.is_up = True
    (call,) = cluster.tasks(handler="shop.ship")
    with pytest.raises(quorate.ConflictError, match=f"its workflow {failed.id} cannot continue"):
        cluster.retry(call.id)
    assert cluster.bulk.preview("retry", parent=failed.id).reasons == {"call_abandoned": 1}
    assert shop.repair() == (0, 1, {})
    assert (shop.shipped, shop.charges) == ([1], {1: 1})


@pytest.mark.quorate(peers=1)
def test_call_is_not_retried_after_its_child_workflow_has_run_again(cluster: Cluster, shop: Shop) -> None:
    @quorate.workflow("shop.parent")
    def parent() -> int:
        return shop.saga(1)

    cluster.register(parent)
    parent.submit().exception()
    (call,) = cluster.tasks(handler="shop.ship")
    shop.repair()
    assert cluster.bulk.retry(ids=[call.id]).reasons == {"call_replaced": 1}
    assert shop.shipped == [1]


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
    assert shop.repair() == (35, 1, {})
    assert (sorted(shop.shipped), shop.charges) == (list(range(36)), {35: 1})
    assert not list(cluster.tasks(open_failures=True))


@pytest.mark.quorate(peers=1)
def test_ignored_child_workflow_keeps_its_journal_for_as_long_as_its_failure(cluster: Cluster, shop: Shop) -> None:
    @quorate.workflow("shop.parent")
    def parent() -> None:
        shop.plain.submit(1)
        quorate.sleep(timedelta(days=20))

    cluster.register(parent)
    parent.submit()
    cluster.run(timedelta(days=35))
    assert shop.repair() == (1, 0, {})
    assert (shop.shipped, shop.charges) == ([1], {1: 1})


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
    assert cluster.bulk.preview("retry", all=True).reasons == ({"not_retryable": 1} if refunds else {})
    assert shop.repair() == (not refunds, refunds, {})
    assert (shop.shipped, shop.charges) == ([1], {1: 1})


@pytest.mark.quorate(peers=1)
@pytest.mark.parametrize("inner", ["call", "workflow"])
def test_call_is_not_retried_while_its_saga_compensates(cluster: Cluster, shop: Shop, inner: str) -> None:
    @quorate.workflow("shop.deliver")
    def deliver() -> None:
        shop.ship(1)

    @quorate.workflow("shop.refund")
    def refund() -> None:
        quorate.sleep(HOUR / 2)
        shop.charge(1, -1)

    @quorate.workflow("shop.outer")
    def outer() -> None:
        with quorate.saga() as undo:
            undo(refund)
            shop.charge(1, 1)
            deliver() if inner == "workflow" else shop.ship(1)

    cluster.register(deliver, refund, outer)
    running = outer.submit()
    cluster.run(60)
    shop.is_up = True
    (call,) = cluster.tasks(handler="shop.ship")
    with pytest.raises(quorate.ConflictError, match=f"its workflow {running.id} has not ended"):
        cluster.retry(call.id)
    assert cluster.bulk.preview("retry", parent=running.id).reasons == {"workflow_running": 1}
    assert shop.repair() == (0, 1, {})
    assert (shop.shipped, shop.charges) == ([1], {1: 1})


@pytest.mark.quorate(peers=1)
@pytest.mark.parametrize("second", [ITEM, CHECKOUT], ids=["one-name", "two-names"])
def test_rerun_warns_about_an_approval_that_it_does_not_receive(cluster: Cluster, shop: Shop, second: Any) -> None:
    @quorate.workflow("shop.approved")
    def approved() -> int:
        shop.charge(ITEM.get(), 0)
        return shop.sell(second.get())

    cluster.register(approved)
    failed = approved.submit()
    failed.signal(ITEM, 1)
    failed.signal(second, 2)
    failed.exception()
    shop.is_up = True
    run = cluster.retry(failed.id, rerun=True)
    cluster.run(HOUR)
    is_omitted = second is ITEM
    assert (count_consumed(failed), len(run.warnings or ()), shop.shipped) == (
        (1, 1, []) if is_omitted else (0, 0, [2])
    )


@pytest.mark.quorate(peers=1)
def test_bulk_rerun_counts_the_messages_that_the_new_runs_do_not_receive(cluster: Cluster, shop: Shop) -> None:
    @quorate.workflow("shop.approved")
    def approved() -> int:
        shop.charge(ITEM.get(), 0)
        return shop.sell(ITEM.get())

    @quorate.workflow("shop.outer")
    def outer(is_saga: bool) -> int:
        if not is_saga:
            shop.charge(ITEM.get(), 0)
            return shop.ship(ITEM.get())
        return approved()

    cluster.register(approved, outer)
    approved.submit()
    resumed, single, _ = [outer.submit(is_saga) for is_saga in (False, True, True)]
    cluster.run(60)
    for workflow in (resumed.id, *[task.id for task in cluster.tasks(handler=approved.name)]):
        cluster.signal(workflow, ITEM, 1)
        cluster.signal(workflow, ITEM, 2)
    cluster.run(HOUR)
    shop.is_up = True
    assert "does not receive the 1 of its messages" in str(cluster.retry(single.id, rerun=True).warnings)
    assert cluster.bulk.preview("retry", all=True).consumed_signals == 0
    preview = cluster.bulk.preview("retry", all=True, rerun=True)
    report = cluster.bulk.retry(all=True, rerun=True)
    assert [(each.done, each.rerun, each.consumed_signals) for each in (preview, report)] == [(3, 2, 2)] * 2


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


@pytest.mark.parametrize(("days", "size"), [([0], 1), ([20], 1), ([70], 1), ([20, 20], 1), ([40, 0], 2_000_000)])
def test_failed_descendants_are_kept_for_as_long_as_their_workflow(
    cluster: Cluster, shop: Shop, days: list[int], size: int
) -> None:
    failed = declare_slow_parent(cluster, shop).submit(days, "x" * size)
    cluster.run(timedelta(days=sum(days) + 30) - 2 * HOUR)
    assert shop.repair() == (1, 0, {})
    assert failed.result() == size + len(days)
    assert shop.charges == dict.fromkeys(range(100, 101 + len(days)), 1)


@pytest.mark.quorate(peers=1)
def test_failed_descendants_expire_with_their_workflow(cluster: Cluster, shop: Shop) -> None:
    declare_slow_parent(cluster, shop).submit([20, 0], "")
    cluster.run(timedelta(days=50) - HOUR)
    assert len(list(cluster.tasks(handler="shop.parent"))) == 3
    cluster.run(2 * HOUR)
    assert not list(cluster.tasks())


@pytest.mark.quorate(peers=1)
def test_failed_child_is_kept_while_the_retry_of_its_workflow_waits(cluster: Cluster, shop: Shop) -> None:
    failed = declare_slow_parent(cluster, shop).submit([0], "")
    cluster.run(timedelta(days=29))
    cluster.pause("cluster")
    failed.retry()
    cluster.run(timedelta(days=5))
    shop.is_up = True
    cluster.resume("cluster")
    assert (failed.result(), shop.charges) == (1, {100: 1, 101: 1})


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

    assert shop.repair() == (3, 1, {})
    assert sorted(shop.shipped) == [0, 1, 2, 3]
    assert {task.priority for task in cluster.tasks()} == {0}
    assert timely.info().deadline == deadline


@pytest.mark.quorate(peers=1)
def test_plain_retry_is_rejected_while_a_child_workflow_compensates(cluster: Cluster, shop: Shop) -> None:
    @quorate.workflow("shop.reserve")
    def reserve() -> str:
        with quorate.saga() as undo:
            undo(shop.charge.options(delay=600), 1, -1)
            shop.charge(1, 1)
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
    with pytest.raises(quorate.ConflictError, match="while a child workflow is being cancelled"):
        handle.retry()
    assert handle.retry(rerun=True).result() == "reserved"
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


@pytest.mark.quorate(peers=1)
@pytest.mark.parametrize("failures", [1, 2])
def test_idempotency_key_outlasts_a_long_rerun_and_never_finds_the_handled_failure(
    cluster: Cluster, failures: int
) -> None:
    payments: list[None] = []

    @quorate.step
    def refund() -> None: ...

    @quorate.step(retry=quorate.Retry(max=0))
    def pay() -> None:
        payments.append(None)
        if len(payments) <= failures:
            raise ConnectionError

    @quorate.workflow("shop.subscribe")
    def subscribe(is_paid: bool) -> None:
        if not is_paid:
            with quorate.saga() as undo:
                undo(refund)
                pay()
            quorate.restart(is_paid=True)
        quorate.sleep(timedelta(days=70))

    cluster.register(subscribe)
    keyed = subscribe.options(key="customer-1")
    original = run = keyed.submit(is_paid=False)
    for _ in range(failures):
        assert run.exception() is not None
        cluster.run(timedelta(days=25))
        run = run.retry(rerun=True)
    for days in (69, 7):
        cluster.run(timedelta(days=days))
        assert (keyed.submit(is_paid=False).id, cluster.find(key="customer-1").id) == (original.id, run.id)
    assert (run.info().state, len(payments)) == ("succeeded", failures + 1)
    cluster.run(timedelta(days=2))
    with pytest.raises(quorate.NotFoundError):
        cluster.find(key="customer-1")
    cluster.run(timedelta(days=23))
    assert not list(cluster.tasks())
