"""Clients find, signal and cancel a workflow by its key or its unique key."""

import asyncio
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import pytest

import quorate
from quorate.api.selectors import AddressText
from quorate.testing import Cluster

item = quorate.Signal("item", str)
size = quorate.Published("size", int)
ADDRESS = AddressText("handler=t:carts/cart,unique_key=ada")
HISTORY_ONLY_S = 600
"""After this time, a finished task has left the replicated state."""


@quorate.workflow("t:carts/cart")
def cart(count: int = 1) -> list[Decimal]:
    size.set(count)
    return [Decimal(item.get()) for _ in range(count)]


@pytest.fixture(autouse=True)
def register(cluster: Cluster) -> None:
    cluster.register(cart)


@pytest.mark.exhaustive
@pytest.mark.parametrize("field", ["key", "unique_key"])
def test_key_may_contain_any_character(cluster: Cluster, field: str) -> None:
    for key in ["a/b?c#d", "..", "%2F +", ",key=x", "namespace=a,", "\u00a0\u2028é", "😀" * 200]:
        keys: Any = {field: key, "namespace": "shop"}
        submitted = cart.options(**keys).submit()
        found = cart.find(**keys)
        found.signal(item, "1.50", key="k" * 200)
        assert (found.id, found.result()) == (submitted.id, [Decimal("1.50")])
        assert cluster.find(cart.name, **keys).result() == ["1.50"]


def test_unique_key_names_the_unfinished_run_or_else_the_last_one(cluster: Cluster) -> None:
    for number in "12":
        handle = cart.options(unique_key="ada", key=f"run-{number}").submit()
        assert cluster.signal(ADDRESS, item, number).id == handle.id
        for seconds in (1, HISTORY_ONLY_S):
            cluster.run(seconds)
            assert cart.find(unique_key="ada").result() == cart.find(key=f"run-{number}").result() == [Decimal(number)]
            with pytest.raises(quorate.ConflictError, match="ended"):
                cluster.signal(ADDRESS, item, "3")
    cluster.bulk.purge(namespace="default")
    with pytest.raises(quorate.NotFoundError, match="has the unique key 'ada'"):
        cart.find(unique_key="ada")


def test_repeated_signal_does_not_reach_a_later_run(cluster: Cluster) -> None:
    first = cart.options(unique_key="ada").submit()
    cart.find(unique_key="ada").signal(item, "1", key="event")
    cluster.run(HISTORY_ONLY_S)
    second = cart.options(unique_key="ada").submit()
    cart.find(unique_key="ada").signal(item, "1", key="event")
    assert {cluster.via(peer).signal(ADDRESS, item, "1", key="event").id for peer in cluster.peers} == {first.id}
    with pytest.raises(quorate.RequestRejectedError, match="Idempotency-Key"):
        cluster.signal(ADDRESS, item, "9", key="event")
    cluster.signal(ADDRESS, item, "2", key="another event")
    assert (first.result(), second.result()) == ([Decimal(1)], [Decimal(2)])


def test_idempotency_key_is_shared_by_the_id_and_the_address_but_not_by_workflows(cluster: Cluster) -> None:
    for user in ("ada", "bob"):
        handle = cart.options(unique_key=user).submit(2)
        cart.find(unique_key=user).signal(item, "1", key="event")
        cluster.signal(handle.id, item, "1", key="event")
        handle.signal(item, "2")
        assert handle.result() == [1, 2]


def test_handle_stays_with_its_run() -> None:
    cart.options(unique_key="ada").submit()
    found = cart.find(unique_key="ada")
    found.signal(item, "1")
    found.result()
    later = cart.options(unique_key="ada").submit()
    with pytest.raises(quorate.ConflictError):
        found.signal(item, "2")
    assert (found.cancel(), later.done()) == (False, False)
    assert cart.find(unique_key="ada").cancel()
    assert isinstance(later.exception(), quorate.TaskCancelledError)


def test_peer_without_quorum_does_not_resolve_an_outdated_address(cluster: Cluster) -> None:
    first = cart.options(unique_key="ada").submit(0)
    cluster.run(5)
    lagging = next(peer for peer in cluster.peers if peer != cluster.leader)
    cluster.partition(lagging, for_s=3)
    second = cluster.via(cluster.leader).submit(cart.options(unique_key="ada"))
    assert cluster.via(lagging).task(ADDRESS).info("stale").id == first.id
    assert cluster.via(lagging).find(cart, unique_key="ada").id == second.id


def test_published_state_is_read_by_address_also_after_the_end(cluster: Cluster) -> None:
    cart.options(unique_key="ada").submit(3)
    assert cart.find(unique_key="ada").read(size, after=0).value == 3
    cluster.cancel(ADDRESS)
    cluster.run(HISTORY_ONLY_S)
    info = cluster.read_all(ADDRESS)
    assert (info.state, info.values["size"].value) == ("cancelled", 3)


def test_repeated_update_gets_the_reply_of_the_run_that_received_it(cluster: Cluster) -> None:
    ask = quorate.Update("ask", int, str)

    @quorate.workflow("t.answer")
    def answer(text: str) -> None:
        ask.get().reply(text)

    cluster.register(answer)
    for text in ("first", "second"):
        answer.options(unique_key="ada", delay=120).submit(text)
        assert answer.find(unique_key="ada").update(ask, 1, key="event") == "first"
    assert answer.find(unique_key="ada").update(ask, 1) == "second"


def test_async_code_finds_a_workflow() -> None:
    async def add() -> list[Decimal]:
        handle = await cart.afind(unique_key="ada")
        await handle.signal(item, "1")
        return await handle.result()

    cart.options(unique_key="ada").submit()
    assert asyncio.run(add()) == [1]


def test_task_finds_in_its_own_namespace(cluster: Cluster) -> None:
    @quorate.task("t.look")
    def look() -> str:
        return cart.find(key="k").id

    cluster.register(look)
    handle = cart.options(key="k", namespace="shop").submit()
    assert look.options(namespace="shop").submit().result() == handle.id


def test_key_of_another_handler_or_namespace_is_not_found(cluster: Cluster) -> None:
    other = cluster.options(key="k").submit("builtin.noop")
    assert cluster.find(key="k").id == other.id
    with pytest.raises(quorate.NotFoundError, match="not a task of the handler"):
        cart.find(key="k")
    with pytest.raises(quorate.NotFoundError, match="in namespace 'shop'"):
        cluster.find(key="k", namespace="shop")
    with pytest.raises(quorate.NotFoundError, match="invalid address"):
        cluster.cancel(AddressText("unique_key=k"))


@pytest.mark.parametrize(
    "keys",
    [{}, {"key": "a", "unique_key": "b"}, {"unique_key": "b"}, {"key": ""}, {"key": "a", "namespace": "b,key=c"}],
)
def test_invalid_keys_are_rejected(cluster: Cluster, keys: Any) -> None:
    with pytest.raises((TypeError, ValueError), match="key"):
        cluster.find(**keys)


def test_visitor_cannot_pass_an_address_as_a_task_id(cluster: Cluster) -> None:
    @quorate.workflow("t.forward")
    def forward(task: str) -> None:
        quorate.current().signal(task, item, "1")

    operations: list[Callable[[str], object]] = [
        cluster.cancel,
        cluster.read_all,
        lambda task: cluster.read(task, size),
        cluster.why,
        lambda task: cluster.task(task).info(),
        lambda task: cluster.signal(task, item, "1"),
        lambda task: cluster.update(task, "item", "1"),
        lambda task: cart.handle(task).cancel(),
        lambda task: asyncio.run(cart.ahandle(task).cancel()),
    ]
    cluster.register(forward)
    submitted = cart.options(key="order-7", unique_key="ada").submit()
    for address in ("key=order-7", str(ADDRESS)):
        for operation in operations:
            with pytest.raises(quorate.NotFoundError, match="not a task ID"):
                operation(address)
        with pytest.raises(quorate.RequestRejectedError):
            cluster.task(address).result(5)
        assert "not a task ID" in str(forward.submit(address).exception())
    assert cart.handle(submitted.id).cancel()


def test_unique_key_names_the_started_run_and_not_its_debounced_successor(cluster: Cluster) -> None:
    debounced = cart.options(unique_key="ada", debounce=1)
    first = debounced.submit()
    cluster.run(2)
    second = debounced.submit()
    for handle in (first, second):
        assert cluster.signal(ADDRESS, item, "1").id == handle.id
        assert handle.result() == [1]


def test_key_of_a_deduplicated_submission_names_the_task_that_it_returned(cluster: Cluster) -> None:
    first, _ = (cart.options(unique_key="ada", key=key).submit() for key in ("first", "second"))
    cart.find(key="second").signal(item, "1")
    cluster.run(HISTORY_ONLY_S)
    assert (cart.find(key="second").id, first.result()) == (first.id, [Decimal(1)])
    with pytest.raises(quorate.NotFoundError):
        cart.find(key="second", namespace="other")
