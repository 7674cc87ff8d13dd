"""Every idempotency key and every reply lasts for the retention period of the history, on every peer."""

from collections.abc import Callable
from typing import Any

import pytest

import quorate
from quorate.api.selectors import AddressText
from quorate.consensus.replica.keys import find_update
from quorate.scheduling.model.task import TaskId
from quorate.testing import Cluster
from tests.workflows.test_scenarios import DAY

paid = quorate.Signal("paid", int)
deposit = quorate.Update("deposit", int, str)
ADA = AddressText("handler=keys.invoice,unique_key=ada")


@quorate.workflow("keys.invoice")
def invoice(total: int = 0) -> int:
    """Add payments until one is 0, and restart after each."""
    cents = paid.get()
    if cents:
        quorate.restart(total + cents)
    return total


@quorate.workflow("keys.account")
def account(padding: int = 0) -> int:
    total = 0
    while True:
        request = deposit.get()
        total += request.value
        request.reply(str(total) + " " * padding)
        if not request.value:
            return total


@quorate.task("keys.echo")
def echo(value: int) -> int:
    return value


@quorate.task("keys.broken")
def broken() -> None:
    raise quorate.Fail("it is broken")


@pytest.fixture(autouse=True)
def _register(cluster: Cluster) -> None:
    cluster.register(invoice, account, echo, broken)


def let_days_pass(cluster: Cluster, days: float = 6.9) -> None:
    """Wait, and then append an entry, which removes the expired records from the replicated state."""
    cluster.run(days * DAY)
    echo.submit(0).result()


def with_fixed_key(monkeypatch: pytest.MonkeyPatch, send: Callable[[], Any]) -> Any:
    """Send a request for which the client generates the key, as an HTTP client that repeats its own key would."""
    with monkeypatch.context() as patch:
        patch.setattr("quorate.node.http.request.HttpRequest.idempotency_key", lambda _request: "event")
        return send()


def test_repeated_signal_counts_once_through_every_peer_after_restarts_and_the_end(cluster: Cluster) -> None:
    handle = invoice.submit()
    handle.signal(paid, 100, key="event")
    let_days_pass(cluster, 3)
    cluster.lose_power(*cluster.peers, for_s=1)
    cluster.run(5)
    for peer in cluster.peers:
        cluster.via(peer).signal(handle.id, paid, 100, key="event")
    with pytest.raises(quorate.RequestRejectedError, match="already used"):
        handle.signal(paid, 7, key="event")
    handle.signal(paid, 0)
    assert handle.result() == 100
    let_days_pass(cluster, 3.9)
    handle.signal(paid, 100, key="event")


def test_key_of_a_signal_expires_with_the_history(cluster: Cluster) -> None:
    handle = invoice.submit()
    handle.signal(paid, 100, key="event")
    let_days_pass(cluster, 7.1)
    handle.signal(paid, 100, key="event")
    handle.signal(paid, 0)
    assert handle.result() == 200


def test_peer_that_has_lost_its_disk_fetches_the_keys_and_replies(cluster: Cluster) -> None:
    signalled, updated = invoice.submit(), account.submit()
    signalled.signal(paid, 100, key="event")
    updated.update(deposit, 5, key="event")
    let_days_pass(cluster, 1)
    for host in cluster._world.hosts.values():
        host.live_peer.replica.raft.compaction.request_snapshot()
    cluster.run(5)
    peer = next(peer for peer in cluster.peers if peer != cluster.leader)
    cluster.fault("wipe", peer, for_s=1)
    cluster.run(60)
    cluster.via(peer).signal(signalled.id, paid, 100, key="event")
    assert cluster.via(peer).update(updated.id, deposit, 5, key="event") == "5"
    signalled.signal(paid, 0)
    assert (signalled.result(), updated.update(deposit, 0)) == (100, "5")


@pytest.mark.parametrize("padding", [0, 500_000])
def test_repeated_update_gets_its_reply_after_the_workflow_has_ended(cluster: Cluster, padding: int) -> None:
    handle = account.submit(padding)
    first = handle.update(deposit, 5, key="event")
    let_days_pass(cluster, 3)
    assert handle.update(deposit, 5, key="event") == first
    with pytest.raises(quorate.RequestRejectedError, match="already used"):
        handle.update(deposit, 6, key="event")
    assert handle.update(deposit, 0).strip() == "5"
    let_days_pass(cluster, 3.9)
    assert handle.update(deposit, 5, key="event") == first


def test_update_is_recognized_with_and_without_start(cluster: Cluster) -> None:
    ada = account.options(unique_key="ada")
    handle = ada.submit()
    handle.update(deposit, 5, key="plain")
    ada.options(key="with start").update_with_start(deposit, 2)
    let_days_pass(cluster)
    assert ada.options(key="plain").update_with_start(deposit, 5) == "5"
    assert handle.update(deposit, 2, key="with start") == "7"
    assert handle.update(deposit, 0) == "7"
    assert ada.options(key="with start").update_with_start(deposit, 2) == "7"


def test_key_of_an_update_lasts_while_it_is_pending_and_then_as_long_as_its_reply(cluster: Cluster) -> None:
    account.options(unique_key="ada", delay=10 * DAY).submit()
    send = account.options(unique_key="ada", key="event").update_with_start
    for _ in range(2):
        with pytest.raises(TimeoutError):
            send(deposit, 5, reply_timeout=1)
        let_days_pass(cluster, 8)
    assert account.find(unique_key="ada").update(deposit, 0) == "5"
    assert send(deposit, 5) == "5"
    assert len(list(cluster.tasks(handler=account.name))) == 1


@pytest.mark.parametrize("is_purged", [False, True])
def test_repeated_signal_with_start_starts_no_other_run(cluster: Cluster, is_purged: bool) -> None:
    ada = invoice.options(unique_key="ada")
    handle = ada.submit()
    ada.options(key="event").signal_with_start(paid, 100)
    handle.signal(paid, 0)
    assert handle.result() == 100
    let_days_pass(cluster)
    if is_purged:
        cluster.bulk.purge(ids=[handle.id])
    assert ada.options(key="event").signal_with_start(paid, 100).id == handle.id
    assert len(list(cluster.tasks(handler=invoice.name))) == (not is_purged)


def test_signal_that_repeats_the_key_of_a_purged_run_says_why_it_is_not_delivered(cluster: Cluster) -> None:
    paid = quorate.Signal("paid", str)

    @quorate.workflow("keys.await_payment")
    def await_payment() -> str:
        return paid.get()

    cluster.register(await_payment)
    first = await_payment.options(unique_key="o-1").submit()
    await_payment.find(unique_key="o-1").signal(paid, "card", key="event-1")
    assert first.result() == "card"
    assert cluster.bulk.purge(ids=[first.id]).done == 1
    second = await_payment.options(unique_key="o-1").submit()
    with pytest.raises(quorate.NotFoundError, match=f"has already reached task {first.id}.*use a new key"):
        await_payment.find(unique_key="o-1").signal(paid, "card", key="event-1")
    await_payment.find(unique_key="o-1").signal(paid, "cash", key="event-2")
    assert second.result() == "cash"


def test_repeated_cancellation_does_not_reach_a_later_run(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    first = invoice.options(unique_key="ada").submit()
    with_fixed_key(monkeypatch, lambda: cluster.cancel(ADA))
    let_days_pass(cluster)
    invoice.options(unique_key="ada").submit()
    assert with_fixed_key(monkeypatch, lambda: cluster.cancel(ADA)).id == first.id


@pytest.mark.quorate(peers=1)
def test_repeated_cancellation_does_not_reach_a_retry(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    @quorate.workflow("keys.billing")
    def billing() -> int:
        return echo.options(delay=30 * DAY)(5)

    cluster.register(billing)
    handle = billing.submit()
    cluster.run(5)
    (child,) = cluster.tasks(parent=handle.id)
    with_fixed_key(monkeypatch, lambda: cluster.cancel(child.id))
    assert handle.exception() is not None
    let_days_pass(cluster, 3)
    cluster.retry(handle.id)
    let_days_pass(cluster, 3)
    assert cluster.info(child.id).state == "scheduled"
    with_fixed_key(monkeypatch, lambda: cluster.cancel(child.id))
    assert handle.result() == 5


def test_repeated_retry_does_not_run_the_task_again(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    handle = broken.submit()
    for _ in range(2):
        cluster.run_until(lambda: cluster.info(handle.id).state == "failed")
        with_fixed_key(monkeypatch, lambda: cluster.retry(handle.id))
        let_days_pass(cluster)
    assert cluster.info(handle.id).attempt == 2


def test_repeated_debounced_submission_does_not_run_with_older_arguments(cluster: Cluster) -> None:
    debounced = echo.options(unique_key="ada", debounce=5)
    handles = [debounced.options(key=str(value)).submit(value) for value in (1, 2, 3)]
    assert handles[0].result() == 3
    let_days_pass(cluster)
    assert debounced.options(key="2").submit(2).id == handles[0].id
    with pytest.raises(quorate.RequestRejectedError, match="already used"):
        echo.options(key="2").submit(2)


def test_key_belongs_to_one_workflow_and_one_namespace(cluster: Cluster) -> None:
    senders = [invoice.options(unique_key="ada", namespace=namespace) for namespace in ("north", "south")]
    handles = [sender.submit() for sender in senders]
    for sender, handle in zip(senders, handles, strict=True):
        sender.options(key="event").signal_with_start(paid, 1)
        handle.signal(paid, 10, key="event")
        handle.signal(paid, 0)
        assert handle.result() == 11
        let_days_pass(cluster, 1)


@pytest.mark.parametrize("days", [0, 1])
def test_purge_deletes_the_replies_of_a_workflow(cluster: Cluster, days: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.consensus.replica.keys.MAX_PURGE", 2)
    handle = account.submit()
    for _ in range(4):
        handle.update(deposit, 1)
    handle.update(deposit, 0, key="event")
    handle.result()
    let_days_pass(cluster, days)
    cluster.bulk.purge(ids=[handle.id])
    cluster.run(5)
    for host in cluster._world.hosts.values():
        assert find_update(host.live_peer.replica, TaskId(handle.id), "event") is None
