"""Barriers on a real cluster when a peer or a waiting client is killed."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

import quorate
from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

TIMEOUT_S = 60.0
TTL_S = 2.0


def test_client_keeps_waiting_at_barrier_when_the_peer_it_is_connected_to_is_killed(cluster: LiveCluster) -> None:
    a, b, c = (cluster.url(peer) for peer in "abc")
    with quorate.Client([b, a, c]) as first, quorate.Client([c, a]) as last, ThreadPoolExecutor(1) as pool:
        future = pool.submit(first.barrier("gate", 2, ttl=30).wait, TIMEOUT_S)
        barrier = last.barrier("gate", 2, ttl=30)
        eventually(lambda: barrier.info().present == 1, TIMEOUT_S, "the first party")
        cluster.kill("b")
        assert barrier.wait(TIMEOUT_S).generation == future.result(TIMEOUT_S).generation
        assert barrier.info().state == "idle", "a retried arrival must not start a new generation"


def test_barrier_breaks_when_waiting_process_is_killed(shared: LiveCluster) -> None:
    endpoints = ",".join(shared.url(peer) for peer in shared.ids)
    command = [sys.executable, "-m", "quorate.cli", "coord", "barrier", "wait", "gate", "3", "--party", "p"]
    with (
        subprocess.Popen([*command, "--endpoints", endpoints], cwd=ROOT) as program,
        quorate.Client(endpoints) as client,
    ):
        barrier = client.barrier("gate", 3, ttl=TTL_S)
        eventually(lambda: barrier.info().present == 1, TIMEOUT_S, "the program")
        program.kill()
        with pytest.raises(quorate.ConflictError, match="p lost its session"):
            barrier.wait(TIMEOUT_S)
