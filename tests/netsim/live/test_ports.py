"""Tests for the allocation of TCP ports."""

from quorate.netsim.live.network.ports import free_ports


def test_port_that_is_not_bound_yet_is_not_returned_again() -> None:
    assert len({*free_ports(500), *free_ports(500)}) == 1_000
