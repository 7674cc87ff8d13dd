"""Locks on a real cluster when peers are killed or a holder is frozen beyond its TTL."""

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
from quorate.client.sessions.specs import task_owner
from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually, eventually_async

pytestmark = pytest.mark.slow

TIMEOUT_S = 60.0
TTL_S = 2.0
HOLD_S = 300
"""A session TTL that outlasts the restart of all peers."""
MANY = 40
VERY_MANY = 10_000
MIN_GRANTS_PER_S = 20
"""The lowest rate of lock acquisitions per second expected on a busy host. The test's timeout is computed from it."""


def read_report(writer: "subprocess.Popen[str]") -> Any:
    assert writer.stdout is not None
    return json.loads(writer.stdout.readline())


def test_client_keeps_position_in_lock_queue_when_the_peer_it_is_connected_to_is_killed(cluster: LiveCluster) -> None:
    a, b, c = (cluster.url(peer) for peer in "abc")
    order: list[str] = []

    with (
        quorate.Client([a, c]) as holder,
        quorate.Client([b, a, c]) as first,
        quorate.Client([c, a]) as second,
        ThreadPoolExecutor(2) as pool,
    ):

        def acquire_and_release(client: quorate.Client, name: str) -> None:
            with client.lock("door", ttl=30, wait=TIMEOUT_S):
                order.append(name)

        def waiting(count: int) -> None:
            eventually(lambda: holder.lock("door").info().waiting == count, TIMEOUT_S, f"{count} waiters")

        with holder.lock("door", ttl=30):
            waits = [pool.submit(acquire_and_release, first, "first")]
            waiting(1)
            waits.append(pool.submit(acquire_and_release, second, "second"))
            waiting(2)
            cluster.kill("b")
            waiting(2)
        for wait in waits:
            wait.result(TIMEOUT_S)
    assert order == ["first", "second"]


@pytest.mark.parametrize("waiters", [MANY, pytest.param(VERY_MANY, marks=pytest.mark.soak)])
async def test_holders_and_wait_queue_survive_killing_all_peers(cluster: LiveCluster, waiters: int) -> None:
    orders = [[cluster.url(peer) for peer in order] for order in ("abc", "bca", "cab")]
    clients = [quorate.AsyncClient(order, timeout=TIMEOUT_S, connect_timeout=TIMEOUT_S) for order in orders]
    served: list[str] = []
    inside = 0

    async def acquire_and_release(client: quorate.AsyncClient) -> None:
        nonlocal inside
        async with client.lock("door", ttl=HOLD_S):
            inside += 1
            assert inside == 1
            served.append(task_owner())
            await asyncio.sleep(0)
            inside -= 1

    async def wait_queue() -> list[str]:
        return [party.owner for party in (await clients[0].lock("door").info()).waiters]

    async def all_waiting() -> bool:
        return (await clients[0].lock("door").info()).waiting == waiters

    grant = await clients[0].lock("door", ttl=HOLD_S).acquire()
    private_locks = [clients[n % 3].lock(f"own {n}", ttl=HOLD_S + n / 1_000) for n in range(MANY)]
    held = await asyncio.gather(*[lock.acquire() for lock in private_locks])
    waits = [asyncio.create_task(acquire_and_release(clients[number % 3])) for number in range(waiters)]
    await eventually_async(all_waiting, TIMEOUT_S)
    before = await wait_queue()
    cluster.kill("a", "b", "c")
    cluster.start()
    await asyncio.to_thread(cluster.wait_until_ready)
    assert await wait_queue() == before
    assert [(await lock.info()).holders[0].fence for lock in private_locks] == [lease.fence for lease in held]
    assert not any(lease.lost for lease in held)
    await grant.release()
    await asyncio.wait_for(asyncio.gather(*waits), TIMEOUT_S + waiters / MIN_GRANTS_PER_S)
    assert len(served) == len({*served}) == waiters
    assert served[: len(before)] == before, "the listed waiters (at most 100) must be served in order"
    await asyncio.gather(*[lease.release() for lease in held])  # Raises LeaseLostError if a lease expired.
    for client in clients:
        await client.close()


def test_client_frozen_beyond_ttl_notices_lost_lock_and_its_late_write_is_rejected(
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
                assert time.monotonic() - frozen_at > TTL_S / 2, "the lease expired too early"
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
