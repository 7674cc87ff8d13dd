"""Find unused TCP ports.

The ports are below the ephemeral range, so an outgoing connection cannot take one before it is used. An earlier caller
may not have bound its ports yet. A process therefore goes through the whole range before it returns a port again, and
it reserves its latest blocks of ports against other processes by binding the first port of each block for UDP.
"""

import itertools
import os
import random
import socket
from collections import deque
from collections.abc import Iterator
from functools import cache

RANGE = range(12_000, 32_000)
BLOCK_PORTS = 50
RESERVED_BLOCKS = 4


class NoFreePortsError(OSError):
    """The port range has too few unused ports."""


def _bind(kind: socket.SocketKind, port: int) -> int | None:
    """Return the descriptor of a socket that is bound to the port, or None if the port is in use."""
    with socket.socket(type=kind) as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return None
        return probe.detach()


@cache
def _candidates() -> Iterator[int | None]:
    """Yield the ports of the blocks in random order, and None in place of a block that another process has reserved."""
    reservations: deque[int] = deque()
    for first in itertools.cycle(random.SystemRandom().sample(RANGE[::BLOCK_PORTS], len(RANGE) // BLOCK_PORTS)):
        if (reservation := _bind(socket.SOCK_DGRAM, first)) is None:
            yield None
            continue
        reservations.append(reservation)
        if len(reservations) > RESERVED_BLOCKS:
            os.close(reservations.popleft())
        yield from range(first, first + BLOCK_PORTS)


def free_ports(count: int) -> list[int]:
    """Return `count` distinct loopback ports that are currently unused. May raise `NoFreePortsError`."""
    found: list[int] = []
    for port in filter(None, itertools.islice(_candidates(), len(RANGE))):
        if (probe := _bind(socket.SOCK_STREAM, port)) is not None:
            os.close(probe)
            found.append(port)
        if len(found) == count:
            return found
    raise NoFreePortsError(f"cannot find {count} free TCP ports between {RANGE.start} and {RANGE.stop - 1}")
