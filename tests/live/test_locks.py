"""Locks of three real processes: peers die under those who wait, a holder is frozen for longer than its TTL."""

import asyncio
import json
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import quorate
from examples.guide.locks import add, balance, create
from quorate.client.coordination.specs import task_owner
from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually, eventually_async

TIMEOUT_S = 60.0
TTL_S = 2.0
HOLD_S = 300
"""Longer than all peers are away."""
MANY = 40
VERY_MANY = 10_000
MIN_GRANTS_PER_S = 20
"""So many are served in a second at least, on a machine that is busy otherwise."""


def read_report(writer: "subprocess.Popen[str]") -> Any:
    assert writer.stdout is not None
    return json.loads(writer.stdout.readline())


def test_who_waits_at_a_peer_that_is_killed_keeps_his_place(cluster: LiveCluster) -> None:
    a, b, c = (cluster.url(peer) for peer in "abc")
    order: list[str] = []

    with (
        quorate.Client([a, c]) as holder,
        quorate.Client([b, a, c]) as first,
        quorate.Client([c, a]) as second,
        ThreadPoolExecutor(2) as pool,
    ):

        def stand(client: quorate.Client, name: str) -> None:
            with client.lock("door", ttl=30, wait=TIMEOUT_S):
                order.append(name)

        def waiting(count: int) -> None:
            eventually(lambda: holder.lock("door").info().waiting == count, TIMEOUT_S, f"{count} in line")

        with holder.lock("door", ttl=30):
            waits = [pool.submit(stand, first, "first")]
            waiting(1)
            waits.append(pool.submit(stand, second, "second"))
            waiting(2)
            cluster.kill("b")
            waiting(2)
        for wait in waits:
            wait.result(TIMEOUT_S)
    assert order == ["first", "second"]


@pytest.mark.parametrize("waiters", [MANY, pytest.param(VERY_MANY, marks=pytest.mark.soak)])
async def test_all_peers_may_die_while_many_hold_and_many_wait_and_nobody_loses_anything(
    cluster: LiveCluster, waiters: int
) -> None:
    """Each holder has a session of its own. Who waits keeps his place, and nobody gets in beside another."""
    orders = [[cluster.url(peer) for peer in order] for order in ("abc", "bca", "cab")]
    clients = [quorate.AsyncClient(order, timeout=TIMEOUT_S, connect_timeout=TIMEOUT_S) for order in orders]
    served: list[str] = []
    inside = 0

    async def stand(client: quorate.AsyncClient) -> None:
        nonlocal inside
        async with client.lock("door", ttl=HOLD_S):
            inside += 1
            assert inside == 1
            served.append(task_owner())
            await asyncio.sleep(0)
            inside -= 1

    async def line() -> list[str]:
        return [party.owner for party in (await clients[0].lock("door").info()).line]

    async def all_stand() -> bool:
        return (await clients[0].lock("door").info()).waiting == waiters

    grant = await clients[0].lock("door", ttl=HOLD_S).acquire()
    own = [clients[n % 3].lock(f"own {n}", ttl=HOLD_S + n / 1_000) for n in range(MANY)]
    held = await asyncio.gather(*[lock.acquire() for lock in own])
    waits = [asyncio.create_task(stand(clients[number % 3])) for number in range(waiters)]
    await eventually_async(all_stand, TIMEOUT_S)
    before = await line()
    cluster.kill("a", "b", "c")
    cluster.start()
    await asyncio.to_thread(cluster.wait_until_ready)
    assert await line() == before
    assert [(await lock.info()).holders[0].fence for lock in own] == [one.fence for one in held]
    assert not any(one.lost for one in held)
    await grant.release()
    await asyncio.wait_for(asyncio.gather(*waits), TIMEOUT_S + waiters / MIN_GRANTS_PER_S)
    assert len(served) == len({*served}) == waiters
    assert served[: len(before)] == before, "of a long line the first hundred are told"
    await asyncio.gather(*[one.release() for one in held])  # raises Lost if another may have had it
    for client in clients:
        await client.close()


def test_a_holder_frozen_for_longer_than_its_ttl_knows_it_at_once_and_its_write_is_refused(
    shared: LiveCluster, tmp_path: Path
) -> None:
    ledger = tmp_path / "ledger.db"
    create(ledger)
    endpoints = ",".join(shared.url(peer) for peer in shared.ids)
    command = [sys.executable, "-m", "tests.live.frozen_writer", endpoints, str(ledger), str(TTL_S)]
    with (
        subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as writer,
        quorate.Client(endpoints) as client,
    ):
        try:
            first = read_report(writer)
            assert first["accepted"]
            writer.send_signal(signal.SIGSTOP)
            frozen_at = time.monotonic()
            with client.lock("ledger", ttl=30) as grant:
                assert time.monotonic() - frozen_at > TTL_S / 2, "it was not taken from who was renewed just before"
                assert grant.fence > first["fence"]
                assert add(ledger, 10, grant.fence)
                assert writer.stdin is not None
                writer.stdin.write("\n")
                writer.stdin.flush()
                writer.send_signal(signal.SIGCONT)
                assert read_report(writer) == {"lost": True, "accepted": False}
        finally:
            writer.kill()
    assert balance(ledger) == 11
