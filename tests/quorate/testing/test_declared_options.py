"""Tests that the options of `@quorate.task` hold for every caller, and for `expires` through the public API."""

from collections.abc import Callable
from datetime import timedelta
from itertools import pairwise
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster

MINUTE = timedelta(minutes=1)


@quorate.task("declared.alarm")
def alarm(text: str) -> str:
    return text


@quorate.task(
    "declared.send",
    throttle={"starts": 1, "per": MINUTE},
    where={"capability": ["smtp"], "region": ["eu", "ch"], "label:zone": {"!=": "c"}, "peer": "z"},
    prefer={"region": "eu"},
    requires={"cpu": 0.5, "gpu": 1},
    strategy="load",
    labels={"team": "mail", "tier": "1"},
    total_timeout=60 * MINUTE,
    expires=10 * MINUTE,
    on_failure=alarm.request("lost"),
    retry={"max": 2},
    partition={"on_partition": "finish"},
)
def send() -> None:
    """Never runs, because no peer satisfies its constraints."""


@quorate.task("declared.stage")
def stage() -> str:
    return quorate.current().submit("declared.send").id


def by_schedule(cluster: Cluster) -> str:
    cluster.schedules.set("mail", "@daily", "declared.send")
    handle = cluster.schedules.trigger("mail")
    assert handle is not None
    return handle.id


CALLERS: dict[str, Callable[[Cluster], str]] = {
    "function": lambda cluster: cluster.submit(send).id,
    "name": lambda cluster: cluster.submit("declared.send").id,
    "handler": lambda cluster: cluster.run(stage),
    "outbox": lambda cluster: cluster.outbox.put({"handler": "declared.send"}).ids[0],
    "schedule": by_schedule,
}


@pytest.mark.exhaustive
@pytest.mark.parametrize("caller", CALLERS)
def test_declared_options_hold_for_every_caller(cluster: Cluster, caller: str) -> None:
    cluster.register(send, alarm, stage)
    task = cluster.info(CALLERS[caller](cluster))
    assert task.throttle is not None
    assert (task.throttle.key, task.throttle.starts, task.throttle.per) == ("declared.send", 1, 60)
    assert task.where == {
        "capability": ["smtp"],
        "region": {"in": ["eu", "ch"]},
        "label:zone": {"!=": "c"},
        "peer": "z",
    }
    assert (task.prefer, task.requires, task.strategy) == ({"region": "eu"}, {"cpu": 0.5, "gpu": 1}, "load")
    assert (task.labels, task.total_timeout) == ({"team": "mail", "tier": "1"}, 3600)
    assert task.on_failure is not None
    assert (task.on_failure.handler, task.on_failure.args) == ("declared.alarm", {"text": "lost"})
    assert task.retry is not None
    assert task.partition is not None
    assert (task.retry.max, task.partition.on_partition) == (2, "finish")
    cluster.run(11 * MINUTE)
    assert cluster.info(task.id).reason == "expired"


def test_call_adds_to_the_declared_options(cluster: Cluster) -> None:
    cluster.register(send, alarm)
    configured = send.options(
        where={"capability": ["tls"], "region": "ch", "label:zone": {"not in": ["d"]}},
        requires={"cpu": 2, "memory": 1024},
        labels={"tier": "2", "user": "ann"},
        expires=1,
    )
    task = cluster.submit(configured).info()
    assert task.where == {
        "capability": ["smtp", "tls"],
        "region": "ch",
        "label:zone": {"!=": "c", "not in": ["d"]},
        "peer": "z",
    }
    assert task.requires == {"cpu": 2, "gpu": 1, "memory": 1024}
    assert task.labels == {"team": "mail", "tier": "2", "user": "ann"}
    cluster.run(2)
    assert cluster.info(task.id).reason == "expired"


@pytest.mark.parametrize("throttle", [{"starts": 9, "per": 60}, {"key": "mine", "running": 1}])
def test_call_cannot_replace_the_declared_throttle(cluster: Cluster, throttle: dict[str, Any]) -> None:
    cluster.register(send, alarm)
    with pytest.raises(quorate.RequestRejectedError, match="declares a throttle") as raised:
        cluster.submit(send.options(throttle=throttle))
    assert raised.value.field == "throttle"


def test_throttle_applies_to_schedule_and_outbox_that_predate_the_handler(cluster: Cluster) -> None:
    @quorate.task("declared.late", throttle={"starts": 1, "per": 30})
    def late() -> None:
        cluster.effect("started")

    request = {"handler": "declared.late", "allow_unknown_handler": True}
    cluster.schedules.set("late", "@daily", request, overlap="allow")
    with cluster.partition(cluster.peers[0]):
        cluster.run(10)
        cluster.via(cluster.peers[0]).outbox.put(request)
        cluster.register(late)
        cluster.run(10)
    for _ in range(2):
        cluster.schedules.trigger("late")
    cluster.run(2 * MINUTE)
    gaps = [second.at - first.at for first, second in pairwise(cluster.effects("started"))]
    assert len(gaps) == 2
    assert min(gaps) > 29


def test_throttle_applies_to_tasks_that_predate_the_handler(cluster: Cluster) -> None:
    @quorate.task("declared.late", throttle={"starts": 1, "per": 30})
    def late() -> None:
        cluster.effect("started")

    cluster.submit_many([{"handler": "declared.late", "allow_unknown_handler": True}] * 3)
    cluster.register(late)
    cluster.run(2 * MINUTE)
    assert [round(second.at - first.at) for first, second in pairwise(cluster.effects("started"))] == [30, 30]


def test_failure_handler_has_its_own_throttle_until_a_manual_retry(cluster: Cluster) -> None:
    @quorate.task("declared.page", throttle={"starts": 1, "per": 30})
    def page() -> None:
        cluster.effect("paged")

    @quorate.task("declared.broken", on_failure=page.request())
    def broken() -> None:
        cluster.effect("started")
        raise ValueError

    cluster.register(page, broken)
    handles = [cluster.submit(broken), *(cluster.submit(broken.options(throttle={"running": 9})) for _ in range(2))]
    cluster.run(2 * MINUTE)
    assert [round(second.at - first.at) for first, second in pairwise(cluster.effects("paged"))] == [30, 30]
    for handle in handles:
        cluster.retry(handle.id)
    cluster.run(5)
    assert (len(cluster.effects("started")), len(cluster.effects("paged"))) == (6, 4)


def test_result_of_expired_task_raises(cluster: Cluster) -> None:
    for expires in (MINUTE, 60, cluster.wall_time + MINUTE, cluster.wall_time - MINUTE):
        handle = cluster.options(expires=expires, held=True).submit("builtin.noop")
        cluster.run(61)
        with pytest.raises(quorate.TaskCancelledError, match="expired"):
            handle.result()


def test_time_in_the_outbox_counts_towards_expiry(cluster: Cluster) -> None:
    site = cluster.via(cluster.peers[0])
    with cluster.partition(cluster.peers[0]):
        cluster.run(10)
        entries = [site.outbox.put({"handler": "builtin.noop", "expires": n * MINUTE}) for n in (1, 10)]
        cluster.run(2 * MINUTE)
    cluster.run(20)
    assert [cluster.info(entry.ids[0]).state for entry in entries] == ["cancelled", "succeeded"]


def test_relative_deadline_is_the_same_when_the_request_is_repeated(cluster: Cluster) -> None:
    client = cluster.options(deadline=MINUTE, at_deadline="cancel", held=True, key="once")
    handle = client.submit("builtin.noop")
    cluster.run(50)
    assert (client.submit("builtin.noop").id, handle.info().state) == (handle.id, "held")
    cluster.run(11)
    assert handle.info().reason == "deadline"


def test_schedule_rejects_a_fixed_expiry(cluster: Cluster) -> None:
    with pytest.raises(quorate.RequestRejectedError, match="fixed time"):
        cluster.schedules.set("fixed", "@daily", {"handler": "builtin.noop", "expires": cluster.wall_time})


def test_simulated_peers_offer_what_the_handlers_declare(cluster: Cluster) -> None:
    @quorate.task("declared.encode", requires={"gpu": 1, "memory": "2GiB"}, where={"capability": ["av1", "hdr"]})
    def encode() -> str:
        return "encoded"

    @quorate.task("declared.store", where={"region": ["eu", "ch"], "label:disk": "ssd", "label:cores": {">=": 8}})
    def store(video: str) -> str:
        return video

    cluster.register(encode, store)
    assert store.submit(encode.submit().output).result() == "encoded"
