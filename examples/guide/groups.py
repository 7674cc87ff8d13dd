"""Run task groups, pipelines, map-reduce, worker pools and a saga.

Run with `python -m examples.guide.groups examples/guide/cluster.yaml a`.
"""

import sys
from typing import Any

import quorate
from quorate.tasks import TaskFunction


@quorate.task("groups.fetch")
def fetch(day: str) -> list[int]:
    return [len(day), 2, 3]


@quorate.task("groups.total")
def total(amounts: list[int]) -> int:
    return sum(amounts)


@quorate.task("groups.sum_up")
def sum_up(results: list[int]) -> int:
    return sum(results)


@quorate.task("groups.charge")
def charge(order: str, cents: int) -> dict[str, str]:
    return {"payment": f"p-{order}-{cents}"}


@quorate.task("groups.refund")
def refund(order: str, payment: str | None) -> str:
    """Refund an order. `payment` is None if the charge was interrupted before it returned a result."""
    return f"refunded {order} ({payment})"


@quorate.task("groups.ship")
def ship(order: str) -> None:
    raise RuntimeError(f"cannot reach the warehouse for {order}")


@quorate.task("groups.split")
def split(count: int) -> int:
    """Add tasks to this task's group. They are created only if this attempt succeeds."""
    for n in range(count):
        quorate.current().submit(total, [n, n])
    return count


@quorate.task("groups.worker")
def worker() -> int:
    """Consume the shared work queue. If this worker fails, its current item goes to another worker."""
    return sum(item for item in quorate.current().work_items())


def pool_of_workers(client: quorate.Client) -> int:
    handle = client.groups.worker_pool(worker, range(10), workers=3, open=True)
    handle.add_items([100])
    handle.close()
    return sum(handle.result(timeout=30))


def pipeline(client: quorate.Client) -> list[int]:
    """Run a two-stage pipeline over a list of days.

    One day can be in the second stage while the next is in the first.
    """
    totals: list[int] = client.groups.pipelined(["monday", "tuesday"], stages=[fetch, total]).result(timeout=30)
    return totals


def map_and_reduce(client: quorate.Client) -> int:
    sales: int = client.groups.map_reduce([[1, 2], [3], [4, 5]], map=total, reduce=sum_up).result(timeout=30)
    return sales


def sequential_steps(client: quorate.Client) -> int:
    steps: list[dict[str, Any]] = [
        {"handler": "groups.fetch", "args": ["friday"]},
        {"handler": "groups.total", "args": [{"$result": "previous"}]},
    ]
    result: int = client.groups.sequential(steps, name="close the day").result(timeout=30)
    return result


def order_saga(client: quorate.Client, order: str) -> quorate.GroupInfo:
    """Run a saga whose shipping step fails, so that the charge is refunded."""
    payment = {"$result": "charge", "path": "payment"}
    steps = [
        quorate.step(
            charge.request(order, 999),
            compensate={"handler": "groups.refund", "args": {"order": order, "payment": payment}},
            ref="charge",
        ),
        quorate.step(ship.request(order)),
    ]
    return client.groups.saga(steps, name=f"order {order}").wait(timeout=30)


def open_group(client: quorate.Client) -> quorate.GroupInfo:
    """Create a group that stays open for more tasks, then add tasks from the client and from a running handler."""
    handle = client.groups.parallel([split.request(3)], open=True, max_parallel=2)
    handle.add([total.request([1, 2])])
    handle.close()
    return handle.wait(timeout=30)


HANDLERS: list[TaskFunction[..., Any]] = [fetch, total, sum_up, charge, refund, ship, split, worker]


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, HANDLERS) as peer, quorate.Client([peer.url]) as client:
        print("sequential:", sequential_steps(client))
        print("pipeline:", pipeline(client))
        print("map and reduce:", map_and_reduce(client))
        print("worker pool:", pool_of_workers(client))
        print("saga:", order_saga(client, "o-1").outcome)
        print("open group size:", open_group(client).members)


if __name__ == "__main__":
    main()
