"""Tests for unique keys in the tasks that handlers submit."""

import quorate
from quorate.testing import Cluster


def test_handler_submits_its_successor_under_its_own_key(cluster: Cluster) -> None:
    @quorate.task("unique.poll")
    def poll(left: int) -> None:
        cluster.effect("polled", left=left)
        if left:
            quorate.current().submit(poll.options(unique_key="feed", delay=1), left - 1)

    cluster.register(poll)
    first = cluster.options(unique_key="feed").submit(poll, 2)
    first.result()
    successor = cluster.options(unique_key="feed").submit(poll, 9)
    assert (successor.id != first.id, successor.info().args) == (True, {"left": 1})
    cluster.run(5)
    assert [effect.data["left"] for effect in cluster.effects("polled")] == [2, 1, 0]


def test_staged_duplicate_is_replaced_by_the_existing_task_in_dependencies(cluster: Cluster) -> None:
    @quorate.task("unique.index")
    def index() -> None: ...

    @quorate.task("unique.change")
    def change() -> str:
        context = quorate.current()
        duplicate = context.submit(index.options(unique_key="product"))
        return context.submit(index.options(after=[duplicate])).id

    cluster.register(index, change)
    existing = cluster.options(unique_key="product", delay=3).submit(index)
    dependent = cluster.submit(change).result()
    assert cluster.info(dependent).after == (existing.id,)
    cluster.check()
