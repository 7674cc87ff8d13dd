"""Groups of tasks, and a saga that undoes what it did: `docs/guide/groups.md` and `sagas.md` explain this program.

python -m examples.guide.groups examples/guide/cluster.yaml a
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
    """Payment: None if the charge was interrupted; then the gateway is asked by the order."""
    return f"refunded {order} ({payment})"


@quorate.task("groups.ship")
def ship(order: str) -> None:
    raise RuntimeError(f"nobody can reach the warehouse for {order}")


@quorate.task("groups.split")
def split(count: int) -> int:
    """Adds tasks to the group it belongs to: they come about with its success."""
    for n in range(count):
        quorate.current().submit(total, [n, n])
    return count


@quorate.task("groups.worker")
def worker() -> int:
    """Lives as long as there may be items; what it holds when it dies is given to another."""
    return sum(item for item in quorate.current().work_items())


def pool_of_workers(client: quorate.Client) -> int:
    handle = client.groups.worker_pool(worker, range(10), workers=3, open=True)
    handle.add_items([100])
    handle.close()
    return sum(handle.result(timeout=30))


def pipeline(client: quorate.Client) -> list[int]:
    """Each day goes through both stages; days overlap."""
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
    """The charge is refunded because nothing can be shipped."""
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
    """A group may grow: by what its members submit, and from outside until it is closed."""
    handle = client.groups.parallel([split.request(3)], open=True, max_parallel=2)
    handle.add([total.request([1, 2])])
    handle.close()
    return handle.wait(timeout=30)


HANDLERS: list[TaskFunction[..., Any]] = [fetch, total, sum_up, charge, refund, ship, split, worker]


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, HANDLERS) as peer, quorate.Client([peer.url]) as client:
        print("in turn:", sequential_steps(client))
        print("pipeline:", pipeline(client))
        print("map and reduce:", map_and_reduce(client))
        print("worker pool:", pool_of_workers(client))
        print("saga:", order_saga(client, "o-1").outcome)
        print("grown to:", open_group(client).members)


if __name__ == "__main__":
    main()
