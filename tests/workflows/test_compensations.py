"""The declaration of a compensation, what it receives, the calls that a retry holds, and deploys that change one."""

# ruff: noqa: ARG005 - a compensation has the parameters of its call

import asyncio
import contextlib
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

import quorate
from quorate.cli.common.connection import CliConnection
from quorate.cli.tasks.bulk import bulk
from quorate.testing import Cluster, ReplayError, ReplayWarning, replay_journals, save_journal
from tests.workflows.test_retry_shapes import MINUTE, Services, services

pytestmark = pytest.mark.quorate(peers=1)

__all__ = ["services"]

go = quorate.Signal("go", str)


@dataclass
class Receipt:
    amount: Decimal
    scan: bytes


def run_bulk(cluster: Cluster, *words: str) -> str:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(CliConnection, "client", lambda _connection: cluster)
        result = CliRunner().invoke(bulk, words, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


# --- declarations


@pytest.mark.parametrize(
    ("method", "function", "problem"),
    [
        ("compensation", lambda number: None, "must have the parameters of charge"),
        ("compensation", lambda order, cents: None, "must have the parameters of charge"),
        ("compensation_with_result", lambda order: None, "a parameter for the result, followed by"),
        ("compensation_with_result", lambda *, result, order: None, "a parameter for the result, followed by"),
    ],
)
def test_compensation_with_other_parameters_is_rejected(method: str, function: Any, problem: str) -> None:
    with pytest.raises(TypeError, match=problem):
        getattr(quorate.step("charge")(lambda order: None), method)(quorate.step("refund")(function))


def test_compensation_must_be_decorated_unique_and_in_the_module_of_its_call() -> None:
    charge, refund = list[Any](quorate.step(name)(lambda: None) for name in ("charge", "refund"))
    with pytest.raises(TypeError, match="below this decorator"):
        charge.compensation(lambda: None)
    with pytest.raises(TypeError, match="module refunds, which a worker might not import"):
        exec("charge.compensation(refund)", {"__name__": "refunds", "charge": charge, "refund": refund})  # noqa: S102
    assert charge.compensation(refund) is refund
    with pytest.raises(TypeError, match="already has the compensation refund"):
        charge.compensation(refund)


def test_saga_without_compensations_is_reported(services: Services, tmp_path: Path) -> None:
    ship, _, _ = services.declare("ship")

    def order(number: str) -> None:
        with quorate.saga():
            ship(number)

    with pytest.warns(RuntimeWarning, match="no call in the saga at test_compensations.py"):
        handle = services.start(order)
    assert handle.state == "succeeded"
    save_journal(services.cluster, handle.id, tmp_path)
    with pytest.warns(ReplayWarning, match="no call in the saga"):
        replay_journals(tmp_path, quorate.workflow("order")(order))


# --- what a compensation receives


@pytest.mark.parametrize("undone_kind", ["task", "step", "workflow"])
@pytest.mark.parametrize("kind", ["task", "step", "workflow"])
def test_compensation_receives_the_result_the_arguments_and_the_id_of_its_call(
    cluster: Cluster, undone_kind: str, kind: str
) -> None:
    receipt = Receipt(Decimal("1.50"), b"x" * 100_000)
    calls: list[str] = []
    received = []

    @getattr(quorate, undone_kind)("charge")  # type: ignore[untyped-decorator]
    def charge(order: str, /, amount: Decimal, currency: str = "EUR") -> Receipt:
        calls.append(quorate.current().call_id)
        assert quorate.current().undoes is None
        return receipt

    @charge.compensation_with_result  # type: ignore[untyped-decorator]
    @getattr(quorate, kind)("refund")  # type: ignore[untyped-decorator]
    def refund(paid: Receipt, order: str, /, amount: Decimal, currency: str = "USD") -> None:
        received.append((paid, order, amount, currency, quorate.current().undoes))

    @quorate.workflow("order")
    def order() -> None:
        with quorate.saga():
            charge("o-1", amount=Decimal("1.50"))
            raise LookupError

    cluster.register(order, *[each for each in (charge, refund) if hasattr(each, "submit")])
    assert isinstance(order.submit().exception(), LookupError)
    assert received == [(receipt, "o-1", Decimal("1.50"), "EUR", *calls)]


def test_repeated_compensation_keeps_its_namespace_and_the_id_of_its_call(services: Services) -> None:
    seen = []
    reserve, _, _ = services.declare("reserve")

    @quorate.task("release")
    def release(order: str, reference: str = "") -> None:
        seen.append((quorate.current().namespace, quorate.current().undoes))
        assert len(seen) > 1

    def order(number: str) -> None:
        with quorate.saga():
            reserve.options(namespace="north")(number)
            raise LookupError

    services.pair(reserve, release)
    services.cluster.register(release)
    services.cluster.ready(services.start(order).id)
    services.cluster.run(MINUTE)
    assert seen == [("north", *services.live)] * 2


@pytest.mark.parametrize("down", ["reserve", "ship"])
def test_compensation_receives_the_result_of_a_handle_unless_its_call_never_started(
    services: Services, down: str
) -> None:
    reserve, release, _ = services.declare("reserve")
    ship, _, _ = services.declare("ship")
    references = []
    services.pair(reserve, release)
    services.pair(ship, quorate.step("recall")(lambda order, reference: references.append(reference)))

    def order(number: str) -> None:
        with quorate.saga():
            ship(number, reserve.submit(number))

    services.down = {down}
    handle = services.start(order)
    assert references == list(services.seen)
    assert services.retry(handle) == "succeeded"
    assert (services.list_effects(), services.list_stale()) == (["reserve", "ship"], [])


def test_generator_from_before_a_saga_gives_new_values_in_it(services: Services) -> None:
    reserve, release, _ = services.declare("reserve")
    services.pair(reserve, release)
    keys = set()

    def order(number: str) -> None:
        random = quorate.current().random
        with quorate.saga():
            keys.add(random.randrange(10**12))
            reserve(number)

    services.down = {"reserve"}
    assert (services.retry(services.start(order)), len(keys)) == ("succeeded", 2)


@pytest.mark.parametrize("kind", ["task", "step"])
@pytest.mark.parametrize("cause", ["cancellation", "sibling", "timeout"])
def test_started_call_runs_to_its_end_if_its_compensation_needs_the_result(
    cluster: Cluster, kind: str, cause: str
) -> None:
    refunds = []

    @getattr(quorate, kind)("charge", retry=quorate.Retry(max=1))  # type: ignore[untyped-decorator]
    async def charge() -> str:
        await asyncio.sleep(20)
        if quorate.current().attempt == 1:
            raise ConnectionError("the response was lost")
        return "receipt"

    async def fail() -> None:
        await asyncio.sleep(10 if cause == "sibling" else 10 * MINUTE)
        raise LookupError

    @quorate.workflow("order")
    async def order() -> None:
        async with asyncio.timeout(10 if cause == "timeout" else None), quorate.saga(), asyncio.TaskGroup() as group:
            group.create_task(charge())
            group.create_task(fail())

    def refund(receipt: str) -> None:
        refunds.append(receipt)

    charge.compensation_with_result(quorate.step("refund")(refund))
    cluster.register(order, *[charge] * (kind == "task"))
    handle = order.submit()
    cluster.run(10)
    if cause == "cancellation":
        handle.cancel()
    assert handle.exception() is not None
    assert refunds == ["receipt"]


@pytest.mark.parametrize(
    ("kind", "delay_s", "fails_later", "ledger"),
    [
        ("step", 0, False, ["fast", "slow", "refund slow"]),
        ("task", 0, False, ["fast", "slow", "refund slow"]),
        ("task", 0, True, ["fast", "slow", "refund slow"]),
        ("task", MINUTE, False, ["fast"]),
    ],
)
def test_successful_saga_undoes_a_call_that_has_finished_after_its_timeout(
    services: Services, kind: str, delay_s: int, fails_later: bool, ledger: list[str]
) -> None:
    booked = []
    ship, _, _ = services.declare("ship")

    @getattr(quorate, kind)("charge")  # type: ignore[untyped-decorator]
    async def charge(provider: str) -> str:
        await asyncio.sleep(20 if provider == "slow" else 0)
        booked.append(provider)
        return provider

    async def order(number: str) -> None:
        async with quorate.saga():
            try:
                await asyncio.wait_for((charge.options(delay=delay_s) if delay_s else charge)("slow"), 5)
            except TimeoutError:
                await charge("fast")
        await ship.submit(number)

    charge.compensation_with_result(
        quorate.step("refund")(lambda receipt, provider: booked.append(f"refund {receipt}"))
    )
    services.cluster.register(*[charge] * (kind == "task"))
    services.down = {"ship"} if fails_later else set()
    handle = services.start(order)
    assert (services.retry(handle) if fails_later else handle.state, booked) == ("succeeded", ledger)


# --- kept calls


def declare_reserve(services: Services) -> Any:
    reserve, release, _ = services.declare("reserve")
    services.pair(reserve, release)
    return reserve


@pytest.mark.parametrize(("option", "shipments"), [(("--accept", "ship.act"), 1), (("--skip",), 2)])
def test_one_bulk_action_settles_the_calls_whose_arguments_have_changed(
    cluster: Cluster, services: Services, option: tuple[str, ...], shipments: int
) -> None:
    reserve = declare_reserve(services)
    ship, _, _ = services.declare("ship")

    @quorate.workflow("order")
    def order(number: str) -> None:
        with quorate.saga():
            ship(number, reserve(number))
        quorate.sleep(MINUTE)

    cluster.register(order)
    services.losing = {"ship"}
    handles = [order.submit(f"o-{number}") for number in range(3)]
    cluster.run(MINUTE)
    services.losing = set()
    cluster.bulk.retry(all=True)
    cluster.run(5)
    assert {(handle.state, handle.info().reason) for handle in handles} == {("held", "diverged")}
    explanation = cluster.why(handles[0].id).explanation
    assert all(part in explanation for part in ("`reference` differs", "--accept NAME", "--skip")), explanation
    unrelated = ship.options(held=True).submit("other")
    assert "3 matched: 3 done" in run_bulk(cluster, "ready", *option, "--yes", "3")
    quorate.gather(handles)
    assert (services.list_effects().count("ship"), unrelated.state) == (3 * shipments, "held")


def test_each_changed_call_has_its_own_decision_and_each_retry_asks_again(cluster: Cluster, services: Services) -> None:
    reserve = declare_reserve(services)
    email, ship, bill = (services.declare(name)[0] for name in ("email", "ship", "bill"))

    def order(number: str) -> None:
        with quorate.saga():
            reservation = reserve(number)
            email(number, reservation)
            ship(number, reservation)
            bill(number)

    services.losing = {"ship"}
    handle = services.start(order)
    for down in ({"bill"}, set[str]()):
        assert services.retry(handle, "failure") == "held"
        services.down = down
        cluster.ready(handle.id, skip=True)
        cluster.run(MINUTE)
        assert "kept task ship.act" in cluster.why(handle.id).explanation
        cluster.ready(handle.id, accept="ship.act")
    handle.result()
    assert services.list_effects() == ["bill", "email", "email", "email", "reserve", "ship"]


def test_cancellation_of_a_held_retry_compensates(services: Services) -> None:
    reserve = declare_reserve(services)
    ship, _, _ = services.declare("ship")

    def order(number: str) -> None:
        with quorate.saga():
            ship(number, reserve(number))

    services.down = {"ship"}
    handle = services.start(order)
    assert services.retry(handle) == "held"
    handle.cancel()
    services.cluster.run(MINUTE)
    assert (handle.state, services.list_effects()) == ("cancelled", [])


def test_accepted_call_in_a_loop_keeps_its_own_id(cluster: Cluster, services: Services) -> None:
    reserve = declare_reserve(services)
    pack, _, unpack = services.declare("pack")
    services.pair(pack, unpack, takes_result=True)

    def order(number: str) -> None:
        with quorate.saga():
            reservation = reserve(number)
            for item in "abc":
                pack(item, reservation)

    services.down = {("pack", "b")}
    handle = services.start(order)
    (failed,) = cluster.tasks(handler="pack.act", state="failed")
    assert services.retry(handle) == "held"
    cluster.ready(handle.id, accept="pack.act")
    handle.result()
    assert (services.live[failed.id][1], services.list_effects()) == ("b", ["pack"] * 3 + ["reserve"])


def test_omitted_call_holds_the_workflow_until_it_is_skipped(cluster: Cluster, services: Services) -> None:
    reserve = declare_reserve(services)
    ship, _, _ = services.declare("ship")
    reservations: dict[str, str] = {}

    def order(number: str) -> None:
        with quorate.saga():
            reservation = reserve(number)
            if reservations.setdefault("first", reservation) == reservation:
                ship(number)

    services.losing = {"ship"}
    handle = services.start(order)
    assert services.retry(handle) == "held"
    assert "which the code now omits" in cluster.why(handle.id).explanation
    cluster.ready(handle.id, skip=True)
    handle.result()


@pytest.mark.parametrize("variable", ["uuid", "now"])
@pytest.mark.parametrize("branches", [1, 2])
def test_loop_that_collects_errors_does_not_repeat_a_call_with_another_random_value_or_time(
    services: Services, variable: str, branches: int
) -> None:
    check, _, _ = services.declare("check")
    charge, _, refund = services.declare("charge")
    services.pair(charge, refund, takes_result=True)

    async def order(_number: str) -> None:
        items, errors = list("abcd"), []

        async def work() -> None:
            while items:
                try:
                    await check.submit(item := items.pop(0))
                    async with quorate.saga():
                        await charge.options(delay=2).submit(item, str(getattr(quorate.current(), variable)()))
                except ConnectionError as error:
                    errors.append(error)

        await asyncio.gather(*[work() for _ in range(branches)])
        if errors:
            raise ExceptionGroup("failed items", errors)

    services.down = {("check", "a")}
    assert services.retry(services.start(order), "failure") in ("held", "succeeded")
    charged = [item for name, item, _ in services.live.values() if name == "charge"]
    assert sorted(set(charged) - {"a"}) == sorted(item for item in charged if item != "a") == ["b", "c", "d"]


@pytest.mark.parametrize("reader", ["saga", "listener", "code after the saga"])
@pytest.mark.parametrize(("sent_at_s", "state"), [(0, "succeeded"), (90, "rejected")])
def test_signal_that_arrives_after_an_undone_call_needs_a_choice_whoever_would_read_it(
    services: Services, reader: str, sent_at_s: int, state: str
) -> None:
    reserve = declare_reserve(services)
    pack, _, _ = services.declare("pack")

    async def order(number: str) -> None:
        payment = asyncio.ensure_future(go) if reader == "listener" else go
        await asyncio.sleep(2 * MINUTE)
        async with quorate.saga():
            await reserve.submit(number)
            await pack.options(delay=MINUTE).submit(number)
            if reader == "saga":
                await payment
        if reader != "saga":
            await payment

    services.down = {"pack"}
    handle = services.start(order)
    services.cluster.run(sent_at_s)
    handle.signal(go, "")
    handle.exception()
    assert services.retry(handle) == state


@pytest.mark.parametrize("is_read", [True, False])
def test_signal_that_a_continued_child_has_received_needs_a_choice(services: Services, is_read: bool) -> None:
    reserve = declare_reserve(services)
    ship, _, _ = services.declare("ship")

    @quorate.workflow("deliver")
    def deliver(number: str) -> None:
        ship.options(delay=90)(number, go.get() if is_read else "")
        go.get()

    def order(number: str) -> None:
        with quorate.saga():
            reserve(number)
            deliver(number)

    services.cluster.register(deliver)
    services.down = {"ship"}
    handle = services.start(order)
    (child,) = services.cluster.tasks(handler="deliver")
    services.cluster.signal(child.id, go, *services.live)
    handle.exception()
    assert services.retry(handle) == "rejected"


def test_signal_to_an_undone_child_is_sent_to_its_successor(services: Services) -> None:
    ship, _, _ = services.declare("ship")

    @quorate.workflow("pick")
    def pick() -> str:
        return go.get()

    async def order(number: str) -> None:
        async with quorate.saga():
            child: Any = pick.submit()
            await child.signal(go, number)
            await ship.submit(await asyncio.wait_for(child, MINUTE))

    pick.compensation(quorate.step("put_back")(lambda: None))
    services.cluster.register(pick)
    services.down = {"ship"}
    assert services.retry(services.start(order)) == "succeeded"


def test_refund_in_an_except_block_shows_both_choices(cluster: Cluster, services: Services) -> None:
    withdraw, deposit, refund = (services.declare(name)[0] for name in ("withdraw", "deposit", "refund"))

    def order(number: str) -> None:
        withdraw(number)
        try:
            deposit(number)
        except ConnectionError:
            refund(number)
            raise

    services.down = {"deposit"}
    handle = services.start(order)
    with pytest.raises(quorate.ConflictError) as rejection:
        handle.retry()
    preview = run_bulk(cluster, "retry", "--all", "--dry-run")
    for text in (str(rejection.value), cluster.why(handle.id).explanation, preview):
        assert "continue at `deposit.act`, although `refund.act` ran after the error" in text
        assert "start again, and repeat `withdraw.act`" in text


# --- deploys


class Releases:
    """Deploys a workflow whose saga fails at its first signal. It handles that, and ends when its child does."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.undone: list[str] = []
        self.broken: set[str] = set()

    def deploy(self, compensation: str) -> Any:
        def undo() -> None:
            assert compensation not in self.broken
            self.undone.append(compensation)

        charge = quorate.step("charge")(lambda: None)
        wait = quorate.task("wait")(lambda: None)
        if compensation:
            charge.compensation(quorate.step(compensation)(undo))

        @quorate.workflow("order")
        def order() -> None:
            child = wait.options(delay=60 * MINUTE).submit()
            with contextlib.suppress(LookupError), quorate.saga():
                charge()
                go.get()
                raise LookupError
            child.result()

        self.cluster.deploy(order, wait)
        return order


@pytest.mark.filterwarnings("ignore:no call in the saga")
@pytest.mark.parametrize("has_failed", [False, True])
@pytest.mark.parametrize(("old", "new"), [("", "refund"), ("refund", ""), ("refund", "void")])
def test_deploy_changes_only_the_compensations_that_a_saga_has_not_reached(
    cluster: Cluster, old: str, new: str, has_failed: bool
) -> None:
    releases = Releases(cluster)
    handle = releases.deploy(old).submit()
    if has_failed:
        handle.signal(go, "")
    cluster.run(MINUTE)
    releases.deploy(new)
    handle.signal(go, "")
    handle.result()
    assert releases.undone == list(filter(None, [old if has_failed else new]))


@pytest.mark.parametrize(
    ("old", "new", "change"),
    [
        ("", "refund", "now undoes charge"),
        ("refund", "", "no longer undoes charge"),
        ("refund", "void", "now undoes charge with void instead of refund"),
    ],
)
def test_check_of_a_deploy_reports_a_changed_compensation_in_an_open_saga(
    cluster: Cluster, tmp_path: Path, old: str, new: str, change: str
) -> None:
    releases = Releases(cluster)
    handle = releases.deploy(old).submit()
    cluster.run(MINUTE)
    save_journal(cluster, handle.id, tmp_path)
    with pytest.warns(ReplayWarning) as warned:
        replay_journals(tmp_path, releases.deploy(new))
    assert any(f"the local code {change}" in str(each.message) for each in warned)


def test_deploy_that_replaces_an_unfinished_compensation_holds_the_workflow(cluster: Cluster, tmp_path: Path) -> None:
    releases = Releases(cluster)
    releases.broken = {"refund"}
    handle = releases.deploy("refund").submit()
    handle.signal(go, "")
    cluster.run(MINUTE)
    replaced = releases.deploy("void")
    cluster.ready(handle.id)
    cluster.run(MINUTE)
    assert "no longer declares it" in cluster.why(handle.id).explanation
    save_journal(cluster, handle.id, tmp_path)
    with (
        pytest.warns(ReplayWarning, match="unfinished child"),
        pytest.raises(ReplayError, match="no longer declares it"),
    ):
        replay_journals(tmp_path, replaced)
    releases.broken = set()
    releases.deploy("refund")
    handle.result()
    assert releases.undone == ["refund"]


def test_compensation_that_is_added_before_a_retry_runs_after_the_next_failure(services: Services) -> None:
    reserve = declare_reserve(services)
    ship, recall, _ = services.declare("ship")

    def order(number: str) -> None:
        with quorate.saga():
            reserve(number)
            ship(number)

    services.losing = {"ship"}
    handle = services.start(order)
    services.pair(ship, recall)
    assert services.list_effects() == ["ship"]
    handle.retry().exception()
    assert services.list_effects() == []


def test_result_of_the_previous_release_holds_a_saga_instead_of_undoing_it(cluster: Cluster) -> None:
    def deploy(result_type: Any) -> Any:
        @quorate.task("charge")
        def charge() -> result_type:
            quorate.current().sleep(MINUTE)
            return result_type(Decimal(1), b"")

        @charge.compensation
        @quorate.task("refund")
        def refund() -> None:
            cluster.effect("refund")

        @quorate.workflow("order")
        def order() -> None:
            with quorate.saga():
                charge()

        cluster.deploy(order, charge, refund)
        return order

    handle = deploy(Receipt).submit()
    cluster.run(30)
    deploy(make_dataclass("Receipt", [("currency", str)], bases=(Receipt,)))
    cluster.run(20 * MINUTE)
    assert (handle.state, cluster.effects("refund")) == ("held", [])
