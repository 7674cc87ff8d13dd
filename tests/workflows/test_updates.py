"""The caller of an update gets the workflow's one answer, or learns why there is none."""

import asyncio
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.api.selectors import AddressText
from quorate.testing import Cluster, replay_journals, save_journal
from tests.workflows.test_scenarios import DAY

pytestmark = pytest.mark.exhaustive


@dataclass
class Item:
    price: Decimal
    then: str = ""

    def __post_init__(self) -> None:
        if self.price < 0:
            raise ValueError("the price is negative")


add = quorate.Update("add", Item, Decimal)
ask = quorate.Update("ask", int, str)
TEA = Item(Decimal("1.50"))


def serve(request: quorate.UpdateRequest[Item, Decimal], total: Decimal) -> Decimal | None:
    """Handle a request as its `then` says. Return the new total, or None to end the workflow."""
    item = request.value
    if not item.price:
        request.reject("nothing is free")
        return total
    if "silently" not in item.then:
        request.reply(total + item.price)
    if "raise" in item.then:
        raise ValueError("ordered to fail")
    if "restart" in item.then:
        quorate.restart(total + item.price)
    return None if "return" in item.then else total + item.price


@quorate.workflow("updates.cart")
def sync_cart(total: Decimal | None = Decimal(0)) -> None:
    while total is not None:
        total = serve(add.get(), total)


@quorate.workflow("updates.async_cart")
async def async_cart(total: Decimal | None = Decimal(0)) -> None:
    while total is not None:
        total = serve(await add, total)


@pytest.fixture(params=[sync_cart, async_cart], ids=["sync", "async"])
def cart(cluster: Cluster, request: pytest.FixtureRequest) -> Any:
    cluster.register(request.param)
    return request.param


def test_caller_receives_the_typed_reply_or_the_rejection_without_polling(cluster: Cluster, cart: Any) -> None:
    handle = cart.submit()
    started = cluster.now
    for count, peer in enumerate(cluster.peers, 1):
        assert cluster.via(peer).update(handle.id, add, TEA) == count * TEA.price
    assert cluster.now - started < 0.5
    with pytest.raises(quorate.UpdateRejectedError) as caught:
        handle.update(add, Item(Decimal(0)))
    assert caught.value.message == "nothing is free"
    with pytest.raises(quorate.UpdateRejectedError, match="negative"):
        handle.update("add", {"price": "-1"})
    with pytest.raises(quorate.RequestRejectedError, match="value"):
        handle.update("add", "tea")
    handle.signal(add, TEA)
    assert asyncio.run(cart.ahandle(handle.id).update(add, TEA)) == 5 * TEA.price


@pytest.mark.parametrize("then", ["return", "raise", "restart"])
def test_last_reply_is_committed_and_a_retry_gets_it_again(cluster: Cluster, cart: Any, then: str) -> None:
    handle, item = cart.submit(), Item(Decimal(2), then)
    assert handle.update(add, item, key="k") == 2
    cluster.kill(cluster.leader, for_s=2)
    cluster.run(DAY)
    assert handle.update(add, item, key="k") == 2
    with pytest.raises(quorate.RequestRejectedError, match="different request"):
        handle.update(add, TEA, key="k")
    if then != "restart":
        with pytest.raises(quorate.ConflictError, match="ended"):
            handle.update(add, TEA)


@pytest.mark.parametrize(("then", "word"), [("return", "ended"), ("raise", "failed"), ("restart", "restarted")])
def test_caller_learns_that_no_reply_will_come(cluster: Cluster, cart: Any, then: str, word: str) -> None:
    handle, last = cart.options(held=True).submit(), Item(Decimal(2), f"{then} silently")
    for key, item in (("last", last), ("late", TEA)):
        with pytest.raises(TimeoutError, match=key):
            handle.update(add, item, key=key, timeout=0.2)
    cluster.ready(handle.id)
    with pytest.raises(quorate.UpdateUnansweredError, match=f"{word} without replying"):
        handle.update(add, last, key="last")
    if then == "restart":
        assert handle.update(add, TEA, key="late") == 2 + TEA.price
        return
    with pytest.raises(quorate.UpdateUnreadError, match=f"{word} without reading"):
        handle.update(add, TEA, key="late")


def test_update_with_start_follows_its_signal_to_the_next_run(cluster: Cluster, cart: Any) -> None:
    ada, last = cart.options(unique_key="ada"), Item(Decimal(2), "return")
    ada.options(delay=90).signal_with_start(add, last)
    assert ada.options(key="a/b é").update_with_start(add, last, Decimal(10)) == 12
    cluster.run(DAY)
    assert asyncio.run(ada.options(key="a/b é").aupdate_with_start(add, last, Decimal(10))) == 12
    assert len(list(cluster.tasks())) == 2
    assert cluster.options(unique_key="ada").update_with_start(cart, add, TEA) == TEA.price


def test_update_with_start_that_no_run_reads_is_reported(cluster: Cluster) -> None:
    cluster.register(sync_cart)
    with pytest.raises(quorate.UpdateUnreadError, match="without reading"):
        sync_cart.options(unique_key="ada").update_with_start(add, TEA, None)
    assert len(list(cluster.tasks())) == 2


@pytest.mark.slow
@pytest.mark.quorate(crash_everywhere=True)
def test_updates_are_applied_once_despite_crashes(cart: Any) -> None:
    items = [Item(Decimal(1), then) for then in ("", "restart", "return", "return")]
    assert [cart.options(unique_key="ada").update_with_start(add, item) for item in items] == [1, 2, 3, 1]


def test_step_that_may_not_wait_for_a_reply_sends_no_update(cluster: Cluster) -> None:
    @quorate.step
    def buy() -> Decimal:
        return sync_cart.options(unique_key="ada").update_with_start(add, TEA)

    @quorate.workflow("updates.buyer")
    def buyer() -> Decimal:
        return buy()

    cluster.register(sync_cart, buyer)
    with pytest.raises(quorate.TaskFailedError, match="WaitInHandlerError"):
        buyer.submit().result()
    assert not list(cluster.tasks(handler=sync_cart.name))


def test_reply_does_not_wait_for_the_next_step(cluster: Cluster) -> None:
    @quorate.step
    async def linger() -> None:
        await asyncio.sleep(20)

    @quorate.workflow("updates.busy")
    async def busy() -> None:
        (await ask).reply("before")
        step = asyncio.ensure_future(linger())
        (await ask).reply("during")
        await step

    cluster.register(busy)
    handle = busy.submit()
    assert [handle.update(ask, 0, timeout=1) for _ in range(2)] == ["before", "during"]


def test_invalid_reply_raises_in_the_body_and_a_large_one_arrives(cluster: Cluster) -> None:
    @quorate.workflow("updates.repeat")
    def repeat() -> None:
        while True:
            request = ask.get()
            try:
                request.reply("x" * request.value or 0)  # type: ignore[arg-type]
            except (TypeError, ValueError) as error:
                request.reject(str(error))
            with pytest.raises(RuntimeError, match="answered already"):
                request.reply("again")

    cluster.register(repeat)
    handle = repeat.submit()
    for size, problem in ((0, "expected"), (3_000_000, "the limit is")):
        with pytest.raises(quorate.UpdateRejectedError, match=problem):
            handle.update(ask, size)
    for _ in range(2):
        assert handle.update(ask, 500_000, key="large") == "x" * 500_000
        cluster.run(DAY)
    assert handle.update(ask, 1) == "x"


def test_update_that_the_body_reads_as_a_signal_gets_an_empty_reply(cluster: Cluster) -> None:
    @quorate.workflow("updates.plain")
    def plain() -> None:
        quorate.Signal("note", str).get()
        quorate.sleep(DAY)

    cluster.register(plain)
    assert plain.submit().update("note", "hello", timeout=5) is None


def declare_answering(answer: str) -> Any:
    @quorate.workflow("updates.answering")
    def answering() -> None:
        while True:
            request = ask.get()
            if answer == "reject":
                request.reject("no")
            elif answer != "omit":
                request.reply(answer)

    return answering


def test_changed_reply_applies_only_to_new_updates(cluster: Cluster, tmp_path: Path) -> None:
    cluster.register(old := declare_answering("old"))
    handle = old.options(unique_key="ada").submit()
    assert old.options(unique_key="ada", key="k").update_with_start(ask, 0) == "old"
    save_journal(cluster, handle.id, tmp_path)
    replay_journals(tmp_path, declare_answering("new"))
    with pytest.raises(quorate.testing.ReplayError, match="rejected it"):
        replay_journals(tmp_path, declare_answering("reject"))
    cluster.deploy(declare_answering("new"))
    assert [handle.update(ask, 0), handle.update(ask, 0, key="k")] == ["new", "old"]


@pytest.mark.parametrize("answer", ["reject", "omit"])
def test_code_that_contradicts_a_recorded_reply_is_held(cluster: Cluster, answer: str) -> None:
    cluster.register(old := declare_answering("old"))
    handle = old.submit()
    handle.update(ask, 0)
    cluster.deploy(declare_answering(answer))
    with pytest.raises(TimeoutError):
        handle.update(ask, 1, key="k", timeout=2)
    assert "the journal has a reply to the update ask" in handle.info().workflow.waiting_for
    cluster.deploy(old)
    assert handle.update(ask, 1, key="k") == "old"


@pytest.mark.parametrize("rejects", [False, True])
def test_retry_does_not_contradict_what_callers_were_told(cluster: Cluster, rejects: bool) -> None:
    errors = [OSError("down")]

    @quorate.step
    def book() -> None:
        if errors:
            raise errors.pop()

    @quorate.workflow("updates.booking")
    def booking() -> int:
        request = ask.get()
        quorate.sleep(5)
        try:
            book()
        except OSError:
            if rejects:
                request.reject("down")
            raise
        return ask.get().value

    cluster.register(booking)
    handle = booking.submit()
    with pytest.raises(TimeoutError):
        handle.update(ask, 1, timeout=0)
    with pytest.raises(quorate.UpdateUnreadError, match="without reading"):
        handle.update(ask, 2)
    if rejects:
        with pytest.raises(quorate.ConflictError, match="`ask` ran after the error"):
            cluster.retry(handle.id)
        return
    cluster.retry(handle.id)
    handle.signal(ask, 3)
    assert handle.result() == 3


def test_update_that_has_lost_a_race_does_not_prevent_a_retry(cluster: Cluster) -> None:
    go, errors = quorate.Signal("go", int), [OSError("down")]

    @quorate.step
    def book() -> None:
        if errors:
            raise errors.pop()

    @quorate.workflow("updates.racing")
    def racing() -> int:
        quorate.sleep(5)
        assert next(quorate.as_completed([ask, go])) is go
        book()
        return go.get()

    cluster.register(racing)
    handle = racing.submit()
    handle.signal(go, 7)
    with pytest.raises(quorate.UpdateUnreadError, match="without reading"):
        handle.update(ask, 1)
    cluster.retry(handle.id)
    assert handle.result() == 7


@pytest.mark.parametrize("is_purged", [False, True])
def test_reply_is_deleted_with_the_history(cluster: Cluster, is_purged: bool) -> None:
    cluster.register(sync_cart)
    ada = sync_cart.options(unique_key="ada", key="k")
    ada.update_with_start(add, Item(Decimal(1), "return"))
    if is_purged:
        cluster.bulk.purge(state="succeeded")
    else:
        cluster.run(8 * DAY)
    assert ada.update_with_start(add, TEA) == TEA.price


def test_slow_reply_arrives_although_another_run_has_taken_the_address(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Otherwise the cluster itself remembers which run the address has named.
    monkeypatch.setattr("quorate.node.http.addresses.find_recipient", lambda _replica, _key: None)

    @quorate.step
    def work() -> None:
        quorate.current().sleep(1)

    @quorate.workflow("updates.slow")
    def slow() -> None:
        request = ask.get()
        quorate.current().submit_detached(slow.options(unique_key="ada", debounce=1))
        for _ in range(5):  # The fixture would skip one long wait without ending the first poll.
            work()
        request.reply("at last")

    cluster.register(slow)
    slow.options(unique_key="ada").submit()
    assert cluster.update(AddressText("handler=updates.slow,unique_key=ada"), ask, 0) == "at last"


@pytest.mark.parametrize("with_start", [False, True])
@pytest.mark.parametrize("timeout_s", [2, 10, 3_600])
def test_timeout_is_kept_while_the_fixture_skips_idle_time(cluster: Cluster, timeout_s: int, with_start: bool) -> None:
    cluster.register(sync_cart)
    ada = sync_cart.options(unique_key="ada", delay=DAY)
    handle, started = ada.submit(), cluster.now
    with pytest.raises(TimeoutError, match="did not reply"):
        ada.update_with_start(add, TEA, reply_timeout=timeout_s) if with_start else handle.update(
            add, TEA, timeout=timeout_s
        )
    assert timeout_s <= cluster.now - started < timeout_s + 1


def test_operators_see_the_awaited_update_and_the_replies(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.node.http.tasks.workflows.PAGE_BYTES", 1)
    cluster.register(sync_cart)
    handle = sync_cart.submit()
    for _ in range(2):
        handle.update(add, TEA)
    cluster.run(1)
    assert "update add" in cluster.why(handle.id).explanation
    assert [entry.value for entry in cluster.journal(handle.id) if entry.event == "replied"] == ["1.50", "3.00"]
