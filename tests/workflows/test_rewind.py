"""A retry continues a workflow from one point, and repeats a successful call only if it was undone or by choice."""

import asyncio
import contextlib
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster

pytestmark = pytest.mark.quorate(peers=1)

HOUR = timedelta(hours=1)
APPROVAL = quorate.Signal("approval", int)
REQUEST = quorate.Update("request", int, int)
STAGE = quorate.Published("stage", str)


class Services:
    """Services that ignore a repeated call ID, as a payment service does. Those in `down` fail."""

    def __init__(self, cluster: Cluster, kind: str) -> None:
        self.cluster = cluster
        self.down = {"ship"}
        self.ledger: list[str] = []
        self.ids: dict[str, list[str]] = {}
        declare = quorate.task if kind == "task" else quorate.step

        def serve(name: str, detail: object) -> None:
            ids = self.ids.setdefault(name, [])
            call = quorate.current().call_id
            is_known = call in ids and name not in ("ship", "label")
            ids.append(call)
            if name in self.down:
                raise ConnectionError(name)
            if not is_known:
                self.ledger.append(name if detail is None else f"{name} {detail}")

        self.sync: dict[str, Any] = {}
        self.aio: dict[str, Any] = {}
        for name in ("charge", "reserve", "release", "ship", "label", "notify", "set_status"):
            self.sync[name] = declare(name)(_bind(serve, name))
            self.aio[name] = declare(f"a_{name}")(_bind_async(serve, name))
        for handlers in (self.sync, self.aio):
            handlers["reserve"].compensation(handlers["release"])
        if kind == "task":
            cluster.register(*self.sync.values(), *self.aio.values())

    def reserve_and_ship(self, detail: object = None) -> None:
        with quorate.saga():
            self.sync["reserve"](detail)
            self.sync["ship"](detail)

    def fail(self, body: Callable[..., Any]) -> quorate.Handle[Any]:
        """Submit a workflow during the outage, and end the outage once it has failed."""
        return self.await_failure(self.start(body))

    def start(self, body: Callable[..., Any]) -> quorate.Handle[Any]:
        workflow = quorate.workflow("order")(body)
        self.cluster.register(workflow)
        return workflow.submit()

    def await_failure(self, handle: quorate.Handle[Any]) -> quorate.Handle[Any]:
        assert handle.exception() is not None
        self.cluster.run(HOUR)
        self.down = set()
        return handle


def _bind(serve: Callable[[str, object], None], name: str) -> Callable[..., None]:
    def call(detail: Any = None) -> None:
        serve(name, detail)

    return call


def _bind_async(serve: Callable[[str, object], None], name: str) -> Callable[..., Any]:
    async def call(detail: Any = None) -> None:
        serve(name, detail)

    return call


@pytest.fixture(params=["task", "step"])
def services(cluster: Cluster, request: pytest.FixtureRequest) -> Services:
    return Services(cluster, request.param)


def read_advice(handle: quorate.Handle[Any]) -> tuple[str | None, str | None]:
    workflow = handle.info().workflow
    assert workflow is not None
    return workflow.retry_effect, workflow.retry_needs


def check_needs_choice(cluster: Cluster, handle: quorate.Handle[Any], effect: str) -> None:
    assert read_advice(handle) == (effect, "failure")
    with pytest.raises(quorate.ConflictError, match=effect):
        handle.retry()
    assert cluster.bulk.retry(all=True).reasons == {"needs_choice": 1}
    assert [task.id for task in cluster.tasks(open_failures=True)] == [handle.id]


# --- the point


@pytest.mark.filterwarnings("ignore:no call in the saga")
def test_failed_call_keeps_its_id_if_nothing_was_undone(services: Services) -> None:
    def order() -> None:
        services.sync["charge"]()
        with quorate.saga():
            services.sync["ship"]()

    services.fail(order).retry().result()
    assert services.ledger == ["charge", "ship"]
    assert len(set(services.ids["ship"])) == 1


@pytest.mark.parametrize("failures", [1, 3])
def test_charge_before_a_saga_is_not_repeated_and_the_saga_gets_new_ids(services: Services, failures: int) -> None:
    def order() -> None:
        services.sync["charge"]()
        services.reserve_and_ship()

    handle = services.start(order)
    for _ in range(failures - 1):
        handle.exception()
        handle.retry()
    assert read_advice(services.await_failure(handle)) == ("continue at `reserve`", None)
    handle.retry().result()
    assert services.ledger == ["charge", *["reserve", "release"] * failures, "reserve", "ship"]
    assert len(set(services.ids["reserve"])) == failures + 1


@pytest.mark.parametrize(("has_compensation", "id_count"), [(False, 1), (True, 3)])
def test_failed_call_in_a_saga_gets_a_new_id_only_if_it_was_undone(
    services: Services, has_compensation: bool, id_count: int
) -> None:
    if has_compensation:
        services.sync["ship"].compensation(services.sync["notify"])

    def order() -> None:
        with quorate.saga():
            services.sync["reserve"]()
            services.sync["ship"]()

    handle = services.start(order)
    handle.exception()
    services.await_failure(handle.retry()).retry().result()
    assert services.ledger[-2:] == ["reserve", "ship"]
    assert len(set(services.ids["ship"])) == id_count


def test_failed_call_keeps_its_id_across_a_retry_that_does_not_reach_it(services: Services) -> None:
    def order() -> None:
        services.reserve_and_ship()

    handle = services.fail(order)
    services.down = {"reserve"}
    services.await_failure(handle.retry()).retry().result()
    assert services.ledger == ["reserve", "release", "release", "reserve", "ship"]
    assert len(set(services.ids["ship"])) == 1


def test_retry_from_the_start_repeats_every_call(services: Services) -> None:
    def order() -> None:
        services.sync["charge"]()
        services.reserve_and_ship()

    handle = services.fail(order)
    (group,) = services.cluster.bulk.preview("retry", all=True, from_="start").groups
    assert group.effect == "start again, and repeat `charge`"
    handle.retry(from_="start").result()
    assert services.ledger == ["charge", "reserve", "release", "charge", "reserve", "ship"]


def test_saga_runs_again_if_the_workflow_raises_another_error_for_it(services: Services) -> None:
    def order() -> None:
        services.sync["charge"]()
        with contextlib.suppress(ConnectionError):
            return services.reserve_and_ship()
        raise ValueError("not shipped")

    services.fail(order).retry().result()
    assert services.ledger == ["charge", "reserve", "release", "reserve", "ship"]


def test_saga_that_a_fallback_has_replaced_stays_undone(services: Services) -> None:
    def order() -> None:
        try:
            services.reserve_and_ship()
        except ConnectionError:
            services.sync["charge"]()
            services.sync["label"]()

    services.down.add("label")
    services.fail(order).retry().result()
    assert services.ledger == ["reserve", "release", "charge", "label"]


def test_saga_in_a_child_runs_again_without_the_calls_before_it(cluster: Cluster, services: Services) -> None:
    @quorate.workflow("child")
    def child() -> None:
        services.sync["charge"]("child")
        services.reserve_and_ship()

    def order() -> None:
        services.sync["charge"]("parent")
        child()

    cluster.register(child)
    services.fail(order).retry().result()
    assert services.ledger == ["charge parent", "charge child", "reserve", "release", "reserve", "ship"]


def test_saga_gets_new_random_values_and_the_code_before_it_keeps_its_own(services: Services) -> None:
    def order() -> None:
        context = quorate.current()
        services.sync["charge"](context.uuid().hex)
        with quorate.saga():
            key = context.uuid().hex
            services.sync["reserve"](key)
            services.sync["ship"]()

    handle = services.start(order)
    handle.exception()
    services.await_failure(handle.retry()).retry().result()
    calls = [entry for entry in services.ledger if entry.startswith(("charge", "reserve"))]
    assert [entry.split()[0] for entry in calls] == ["charge", "reserve", "reserve", "reserve"]
    assert len(set(calls)) == len(calls)


def test_timer_in_a_saga_starts_again(cluster: Cluster, services: Services) -> None:
    def order() -> None:
        with quorate.saga():
            services.sync["reserve"]()
            quorate.sleep(HOUR)
            services.sync["ship"]()

    handle = services.fail(order).retry()
    cluster.run(HOUR / 2)
    assert services.ledger == ["reserve", "release", "reserve"]
    handle.result()


# --- choices


@pytest.mark.parametrize("has_saga", [False, True])
def test_workflow_that_reports_its_error_needs_a_choice(cluster: Cluster, services: Services, has_saga: bool) -> None:
    def order() -> None:
        services.sync["charge"]()
        try:
            services.reserve_and_ship() if has_saga else services.sync["ship"]()
        except ConnectionError:
            services.sync["set_status"]("delayed")
            raise

    handle = services.fail(order)
    point = "reserve" if has_saga else "ship"
    check_needs_choice(cluster, handle, f"continue at `{point}`, although `set_status` ran after the error")
    services.ledger.remove("charge")
    handle.retry(from_="failure").result()
    assert services.ledger[-1] == "ship"
    assert "charge" not in services.ledger


def test_call_in_a_finally_block_runs_again_after_the_retried_call(services: Services) -> None:
    def order() -> None:
        try:
            services.sync["ship"]()
        finally:
            services.sync["set_status"]()

    services.fail(order).retry(from_="failure").result()
    assert services.ledger == ["set_status", "ship", "set_status"]


def test_retry_may_omit_a_call_between_the_error_and_a_saga_in_the_cleanup(services: Services) -> None:
    async def report() -> None:
        await services.aio["notify"]()

    @quorate.workflow("order", total_timeout=HOUR)
    async def order() -> int:
        try:
            return await APPROVAL
        except asyncio.CancelledError:
            await asyncio.gather(report())
            async with quorate.saga():
                await services.aio["reserve"]()
                await services.aio["ship"]()
            raise

    services.cluster.register(order)
    handle = services.await_failure(order.submit()).retry(from_="failure")
    handle.signal(APPROVAL, 7)
    assert handle.result() == 7
    assert services.ledger == ["notify", "reserve", "release"]


def test_call_after_an_error_of_the_body_itself_needs_a_choice(cluster: Cluster, services: Services) -> None:
    def order() -> None:
        services.sync["charge"]()
        try:
            if services.down:  # This stands for a bug that a deploy corrects.
                raise KeyError("address")
        except KeyError:
            services.sync["set_status"]()
            raise

    handle = services.fail(order)
    check_needs_choice(
        cluster, handle, "find no failed call to repeat, and replay the code, although `set_status` ran after the error"
    )
    handle.retry(from_="failure").result()
    assert services.ledger == ["charge", "set_status"]


def test_loop_that_collects_its_errors_repeats_only_the_failed_item(services: Services) -> None:
    def order() -> None:
        errors = []
        for name in ("charge", "ship", "notify", "reserve"):
            try:
                services.sync[name]()
            except ConnectionError as error:
                errors.append(error)
            quorate.sleep(1)
        if errors:
            raise errors[0]

    services.fail(order).retry(from_="failure").result()
    assert services.ledger == ["charge", "notify", "reserve", "ship"]


def test_call_without_a_compensation_in_a_saga_needs_a_choice(cluster: Cluster, services: Services) -> None:
    def order() -> None:
        with quorate.saga():
            services.sync["reserve"]()
            services.sync["charge"]()
            services.sync["ship"]()

    handle = services.fail(order)
    check_needs_choice(cluster, handle, "continue at `reserve`, and keep `charge`, which the saga has not undone")
    handle.retry(from_="failure").result()
    assert services.ledger == ["reserve", "charge", "release", "reserve", "ship"]


def test_saga_whose_compensation_was_skipped_needs_a_choice(cluster: Cluster, services: Services) -> None:
    services.down.add("release")
    handle = services.start(lambda: services.reserve_and_ship())  # noqa: PLW0108 - a workflow is a function
    cluster.run(HOUR)
    cluster.ready(handle.id, skip=True)
    effect = "continue at `ship`, and keep `reserve`, which the saga has not undone"
    check_needs_choice(cluster, services.await_failure(handle), effect)
    handle.retry(from_="failure").result()
    assert services.ledger == ["reserve", "ship"]


def test_choice_leaves_a_workflow_that_has_failed_since_the_preview(cluster: Cluster, services: Services) -> None:
    def order() -> None:
        services.sync["charge"]()
        quorate.sleep(HOUR)
        services.sync["ship"]()

    handle = services.start(order)
    preview = cluster.bulk.preview("retry", all=True, from_="start")
    services.await_failure(handle)
    assert cluster.bulk.retry(all=True, from_="start", cursor=preview.cursor).matched == 0


@pytest.mark.parametrize("handling", ["saga", "except"])
def test_error_that_a_child_has_handled_does_not_move_the_point_of_its_parent(
    cluster: Cluster, services: Services, handling: str
) -> None:
    @quorate.workflow("delivery")
    def delivery() -> None:
        if handling == "saga":
            services.reserve_and_ship()
        try:
            services.sync["ship"]()
        except ConnectionError:
            quorate.sleep(1)
            raise

    def order() -> None:
        for number in range(3):
            services.sync["charge"](number)
        quorate.sleep(HOUR)
        delivery()

    cluster.register(delivery)
    handle = services.fail(order)
    assert read_advice(handle) == ("continue at `delivery`", None)
    assert not any("handled" in name for name in vars(handle.exception()))
    retried_at = cluster.now
    handle.retry().result()
    assert cluster.now - retried_at < HOUR.total_seconds()


@pytest.mark.parametrize("inner_fails", [False, True])
def test_nested_sagas_undo_each_call_once(services: Services, inner_fails: bool) -> None:
    def order() -> None:
        with quorate.saga():
            services.sync["reserve"](1)
            with quorate.saga():
                services.sync["reserve"](2)
                if inner_fails:
                    services.sync["ship"]()
            if not inner_fails:
                services.sync["ship"]()

    services.fail(order).retry().result()
    assert services.ledger == ["reserve 1", "reserve 2", "release 2", "release 1", "reserve 1", "reserve 2", "ship"]


@pytest.mark.parametrize(("has_charged", "restarts"), [(False, False), (True, False), (True, True)])
def test_failed_child_in_a_saga_needs_a_choice_only_if_it_has_completed_a_call(
    cluster: Cluster, services: Services, has_charged: bool, restarts: bool
) -> None:
    @quorate.workflow("child")
    def child(is_first_run: bool = True) -> None:
        if has_charged and is_first_run:
            services.sync["charge"]()
        if restarts and is_first_run:
            quorate.restart(is_first_run=False)
        services.reserve_and_ship()

    def order() -> None:
        with quorate.saga():
            services.sync["reserve"]("parent")
            child()

    cluster.register(child)
    assert read_advice(services.fail(order))[1] == ("failure" if has_charged else None)


def test_choice_covers_the_child_workflows(cluster: Cluster, services: Services) -> None:
    @quorate.workflow("child")
    def child(depth: int) -> None:
        services.sync["charge"](depth)
        if depth:
            return child(depth - 1)
        try:
            services.sync["ship"]()
        finally:
            services.sync["notify"]()

    cluster.register(child)
    handle = services.fail(lambda: child(1))
    check_needs_choice(cluster, handle, "continue at `child`, although `notify` ran after the error")
    handle.retry(from_="failure").result()
    assert services.ledger == ["charge 1", "charge 0", "notify", "ship", "notify"]


# --- parallel branches


@pytest.mark.parametrize("ship_after_s", [100, 15])
def test_parallel_branch_keeps_its_results_while_a_saga_runs_again(services: Services, ship_after_s: int) -> None:
    async def deliver() -> None:
        async with quorate.saga():
            await asyncio.sleep(1)
            await services.aio["reserve"]()
            await asyncio.sleep(ship_after_s)
            await services.aio["ship"]()

    async def bill() -> None:
        for number in range(3):
            await asyncio.sleep(10)
            await services.aio["charge"](number)

    async def order() -> None:
        await asyncio.gather(deliver(), bill())

    services.fail(order).retry().result()
    assert sorted(services.ledger) == ["charge 0", "charge 1", "charge 2", "release", "reserve", "reserve", "ship"]


def test_branch_that_waits_for_the_saga_receives_its_result_later(services: Services) -> None:
    async def order() -> None:
        slot = asyncio.Semaphore(1)

        async def deliver() -> None:
            async with slot, quorate.saga():
                await services.aio["reserve"]()
                await services.aio["ship"]()

        async def bill() -> None:
            async with slot:
                await services.aio["charge"]()

        for outcome in await asyncio.gather(deliver(), bill(), return_exceptions=True):
            if outcome is not None:
                raise outcome

    services.fail(order).retry(from_="failure").result()
    assert services.ledger == ["reserve", "release", "charge", "reserve", "ship"]


def test_new_random_values_of_a_saga_leave_those_of_parallel_sagas_alone(services: Services) -> None:
    async def book(name: str, delay_s: int) -> None:
        for _ in range(2):
            async with quorate.saga():
                await services.aio["reserve"](f"{name} {quorate.current().uuid()}")
                await asyncio.sleep(delay_s)
                await services.aio[name](name)

    async def order() -> None:
        await asyncio.gather(book("ship", 100), book("charge", 10))

    services.fail(order).retry().result()
    reservations = [entry for entry in services.ledger if entry.startswith("reserve")]
    assert sorted(entry.split()[1] for entry in set(reservations)) == ["charge"] * 2 + ["ship"] * 3
    assert len(reservations) == 5


# --- messages


@pytest.mark.parametrize("from_", [None, "start"])
@pytest.mark.parametrize("is_in_saga", [False, True])
@pytest.mark.parametrize("message", ["signal", "update"])
def test_retry_never_waits_for_an_approval_that_was_given(
    services: Services, message: str, is_in_saga: bool, from_: Any
) -> None:
    def read_approval() -> int:
        if message == "signal":
            return APPROVAL.get()
        request = REQUEST.get()
        request.reply(len(services.ids.get("ship", ())))
        return request.value

    def order() -> list[int]:
        approvals = [] if is_in_saga else [read_approval(), read_approval()]
        with quorate.saga():
            services.sync["reserve"]()
            approvals = approvals or [read_approval(), read_approval()]
            services.sync["ship"]()
        return approvals

    handle = services.start(order)
    for number in (1, 2):
        if message == "signal":
            handle.signal(APPROVAL, number)
        else:
            assert handle.update(REQUEST, number, key=f"approval-{number}") == 0
    handle.exception()
    services.down = {"reserve"}  # The first retry fails before it has read the approvals in the saga again.
    assert read_advice(handle)[1] == ("failure" if is_in_saga else None)
    choice: Any = from_ or ("failure" if is_in_saga else None)
    services.await_failure(handle.retry(from_=choice))
    assert handle.retry(from_=choice).result() == [1, 2]
    if message == "update":
        assert handle.update(REQUEST, 2, key="approval-2") == 0


def test_reply_after_the_error_needs_a_choice_and_stands(cluster: Cluster, services: Services) -> None:
    def order() -> None:
        request = REQUEST.get()
        try:
            services.sync["ship"]()
        except ConnectionError:
            request.reject("try later")
            raise
        request.reply(1)

    handle = services.start(order)
    with pytest.raises(quorate.UpdateRejectedError):
        handle.update(REQUEST, 1, key="click")
    services.await_failure(handle)
    check_needs_choice(cluster, handle, "continue at `ship`, although `request` ran after the error")
    handle.retry(from_="failure").result()
    with pytest.raises(quorate.UpdateRejectedError):
        handle.update(REQUEST, 1, key="click")


@pytest.mark.parametrize("from_", ["failure", "start"])
def test_signal_of_a_child_that_runs_again_arrives_once(cluster: Cluster, services: Services, from_: Any) -> None:
    @quorate.workflow("pick")
    def pick() -> None:
        context = quorate.current()
        assert context.parent is not None
        context.signal(context.parent, APPROVAL, 7)

    def order() -> list[int]:
        items = []
        with quorate.saga():
            pick()
            with contextlib.suppress(TimeoutError):
                while True:
                    items.append(APPROVAL.get(timeout=5))
            services.sync["ship"]()
        return sorted(items)

    pick.compensation(quorate.step("put_back")(lambda: None))
    cluster.register(pick)
    handle = services.start(order)
    handle.signal(APPROVAL, 8)
    assert services.await_failure(handle).retry(from_=from_).result() == [7, 8]


@pytest.mark.parametrize("from_", [None, "start"])
def test_published_versions_only_rise(services: Services, from_: Any) -> None:
    def order() -> None:
        with quorate.saga():
            services.sync["reserve"]()
            STAGE.set("reserved")
            try:
                services.sync["ship"]()
            except ConnectionError:
                STAGE.set("failed")
                raise
        STAGE.set("shipped")

    handle = services.fail(order)
    before = handle.read(STAGE)
    handle.retry(from_=from_).result()
    after = handle.read(STAGE)
    assert (before.value, after.value) == ("failed", "shipped")
    assert after.version > before.version
