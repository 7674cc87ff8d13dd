"""Barriers of three real processes: a peer dies under one who waits, and a program that waits is killed."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

import quorate
from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually

TIMEOUT_S = 60.0
TTL_S = 2.0


def test_who_waits_at_a_peer_that_is_killed_passes_with_the_others(cluster: LiveCluster) -> None:
    a, b, c = (cluster.url(peer) for peer in "abc")
    with quorate.Client([b, a, c]) as first, quorate.Client([c, a]) as last, ThreadPoolExecutor(1) as pool:
        waits = pool.submit(first.barrier("gate", 2, ttl=30).wait, TIMEOUT_S)
        gate = last.barrier("gate", 2, ttl=30)
        eventually(lambda: gate.info().present == 1, TIMEOUT_S, "the first party")
        cluster.kill("b")
        assert gate.wait(TIMEOUT_S).round == waits.result(TIMEOUT_S).round
        assert gate.info().state == "idle", "nobody counts for a second round"


def test_the_others_are_told_of_a_program_that_was_killed_while_it_waited(shared: LiveCluster) -> None:
    endpoints = ",".join(shared.url(peer) for peer in shared.ids)
    command = [sys.executable, "-m", "quorate.cli", "barriers", "wait", "gate", "3", "--party", "p"]
    with (
        subprocess.Popen([*command, "--endpoints", endpoints], cwd=ROOT) as program,
        quorate.Client(endpoints) as client,
    ):
        gate = client.barrier("gate", 3, ttl=TTL_S)
        eventually(lambda: gate.info().present == 1, TIMEOUT_S, "the program")
        program.kill()
        with pytest.raises(quorate.ConflictError, match="p has died"):
            gate.wait(TIMEOUT_S)
