"""Fill shopping carts on real peers under faults, and check that no update is lost or repeated.

Run it with `python -m tests.live.cart_chaos --updates 5000`. The faults continue until the last update has its reply.
"""

import argparse
import asyncio
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

import quorate
from quorate.netsim.live.faults import LiveFaultInjector
from quorate.netsim.live.harness import LiveHarness
from quorate.netsim.live.managed import launch_cluster
from quorate.netsim.live.plan import FAMILIES, plan
from quorate.types import TaskInfo
from tests.live import cart_workflows
from tests.live.cart_workflows import Line, add, cart, is_in_stock

PEERS = ("a", "b", "c")
CARTS = 4
SHOPPERS = 16
PAUSE_S = 0.3
REPEAT_EVERY = 5
"""One in this many updates is sent again after all carts have ended."""
PATIENCE_S = 180
LONGEST_RUN_S = 3_600
TEMPORARY_STATUSES = (429, 503)


class Shoppers:
    """Adds each item once, and repeats a request with its key until the outcome is known."""

    def __init__(self, client: quorate.AsyncClient, updates: int) -> None:
        self.replies: dict[int, Line | None] = {}
        self._client = client
        self._items = iter(range(updates))

    async def run(self) -> None:
        await asyncio.gather(*[self._shop() for _ in range(SHOPPERS)])

    def stop(self) -> None:
        """Do nothing, because the workload ends with its last item."""

    async def _shop(self) -> None:
        for item in self._items:
            self.replies[item] = await self.send(item)
            await asyncio.sleep(PAUSE_S)

    async def send(self, item: int) -> Line | None:
        """Return the reply, or None for a rejection."""
        submitter = self._client.options(
            unique_key=f"user-{item % CARTS}", key=f"item-{item}", allow_unknown_handler=True
        )
        async with asyncio.timeout(PATIENCE_S):
            while True:
                try:
                    return await submitter.update_with_start(cart, add, item, [])
                except quorate.UpdateRejectedError:
                    return None
                except (quorate.ConnectError, quorate.OutcomeUnknownError):
                    pass
                except quorate.RequestRejectedError as error:
                    if error.status not in TEMPORARY_STATUSES:
                        raise
                await asyncio.sleep(PAUSE_S)


async def await_runs(client: quorate.AsyncClient) -> list[TaskInfo]:
    runs = [client.task(info.id) async for info in client.tasks(handler=cart.name)]
    for each in runs:
        await each.result(PATIENCE_S)
    return [await each.info() for each in runs]


def find_problems(replies: dict[int, Line | None], runs: Sequence[TaskInfo]) -> Iterator[str]:
    lines = {Line(each.id, position): item for each in runs for position, item in enumerate(each.result)}
    counts = Counter(lines.values())
    for item, reply in replies.items():
        if counts[item] != is_in_stock(item):
            yield f"item {item} was added {counts[item]} times"
        is_right = not is_in_stock(item) if reply is None else lines.get(reply) == item
        if not is_right:
            yield f"item {item} got the wrong reply {reply}"


async def run(updates: int, seed: int, families: Sequence[str], keep: Path | None) -> list[str]:
    """Return the violations."""
    async with launch_cluster({peer: {} for peer in PEERS}, {"modules": [cart_workflows.__name__]}, keep) as cluster:
        harness = LiveHarness(cluster.http, print, "item-")
        faults = LiveFaultInjector(cluster, harness)
        await faults.wait_for_startup()
        async with harness.watch(), quorate.AsyncClient(list(cluster.http.urls.values())) as client:
            shoppers = Shoppers(client, updates)
            await faults.run_and_heal(0, shoppers, plan(seed, PEERS, LONGEST_RUN_S, families))
            await await_runs(client)
            repeated = {item: await shoppers.send(item) for item in range(0, updates, REPEAT_EVERY)}
            runs = await await_runs(client)
    problems = [*find_problems(shoppers.replies, runs), *find_problems(repeated, runs), *map(str, harness.incidents)]
    handovers = sum(1 for each in runs if each.workflow and each.workflow.next_run)
    harness.report(f"{updates} updates, {len(runs)} runs, {handovers} handovers, faults {dict(harness.injected)}")
    harness.report(f"{len(problems)} violations")
    return problems if harness.injected else ["no fault was injected"]


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--updates", type=int, default=5_000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--keep", type=Path, help="a new directory for the data and logs of the peers")
    options = parser.parse_args()
    sys.exit("\n".join(asyncio.run(run(options.updates, options.seed, tuple(FAMILIES), options.keep))) or None)
