"""A step may be a closure, but it cannot act on its workflow, because a replay does not run the step again."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster
from tests.workflows.test_natural_code import HOUR, double, nap, run


def register_compensation() -> None:
    with quorate.saga() as undo:
        quorate.step(lambda: undo(double, 1))()


def wait_for_child() -> None:
    handle = double.submit(1, 5)
    quorate.step(lambda: handle.result(timeout=60))()


def submit_through_context() -> None:
    context = quorate.current()
    quorate.step(lambda: context.submit(double, 1).id)()


async def stream_to_body() -> None:
    tokens = asyncio.Queue[str]()

    @quorate.step
    async def generate() -> None:
        await tokens.put("a")

    await asyncio.gather(tokens.get(), generate())


@pytest.mark.parametrize("body", [register_compensation, wait_for_child, submit_through_context, stream_to_body])
def test_step_cannot_act_on_its_workflow(cluster: Cluster, body: Callable[[], Any]) -> None:
    with pytest.raises(quorate.TaskFailedError, match="a replay does not run the step again"):
        run(cluster, body)


def test_step_does_not_consume_the_random_values_of_the_body(cluster: Cluster) -> None:
    def body() -> list[str]:
        context = quorate.current()
        ids = [quorate.step(lambda: str(context.uuid()))(), str(context.uuid())]
        quorate.sleep(HOUR)
        return ids

    assert len(set(run(cluster, body))) == 2


def test_asyncio_tasks_have_the_same_names_in_every_replay(cluster: Cluster) -> None:
    names: set[str] = set()

    async def body() -> None:
        names.add((task := asyncio.create_task(nap(1))).get_name())
        await task
        await asyncio.sleep(HOUR)

    run(cluster, body)
    assert len(names) == 1
