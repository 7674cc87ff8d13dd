"""Tests for the allocation of TCP ports."""

import subprocess
import sys

from quorate.netsim.live.network.ports import free_ports


def test_port_that_is_not_bound_yet_is_not_returned_again() -> None:
    assert len({*free_ports(500), *free_ports(500)}) == 1_000


def test_another_process_avoids_ports_that_are_not_bound_yet() -> None:
    ours = free_ports(100)
    program = f"from {free_ports.__module__} import free_ports; print(*free_ports(5_000))"
    theirs = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert not set(ours) & set(map(int, theirs.split()))
