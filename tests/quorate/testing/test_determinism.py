"""Tests that a simulated run depends only on its seed."""

import os
import subprocess
import sys

import pytest

PROGRAM = """
import asyncio, random
import quorate
from quorate.testing import Cluster

random.seed(int({seed}))
with Cluster({seed}) as cluster:
    @quorate.task("t.work")
    def work(n: int) -> int:
        context = quorate.current()
        for word in {{"some", "words", "in", "no", "order"}} and range(3):
            context.sleep(random.random())
            cluster.effect("step", n=n, word=word, sample=cluster.random.random())
        return n

    @quorate.task("t.wait")
    async def wait(n: int) -> None:
        await asyncio.gather(*(asyncio.sleep(0.1 * k) for k in range(n)))
        cluster.ledger("book").add("k", n=n)

    cluster.register(work, wait)
    for n in range(6):
        cluster.submit(work, n)
        cluster.submit(wait, n)
    cluster.chaos(10)
    cluster.run(10)
    cluster.check()
    print(cluster.digest, len(cluster.effects()), cluster.now)
    print(cluster.transcript())
"""


def run_program(seed: int, hash_seed: str) -> str:
    result = subprocess.run(
        [sys.executable, "-W", "error", "-c", PROGRAM.format(seed=seed)],
        capture_output=True,
        text=True,
        check=False,
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
    )
    assert result.returncode == 0, result.stderr
    return result.stdout


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_same_simulation_seed_gives_same_run_regardless_of_pythonhashseed(seed: int) -> None:
    """The handlers use both the global random generator and `cluster.random`."""
    first = run_program(seed, "0")
    assert first == run_program(seed, "4711")
    assert "fault:" in first


@pytest.mark.slow
def test_different_seed_gives_different_run() -> None:
    assert run_program(1, "0") != run_program(3, "0")
