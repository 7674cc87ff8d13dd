"""Find unused TCP ports.

The ports are below the ephemeral range, so an outgoing connection cannot take one before it is used. A process
goes through the whole range before it returns a port again, because an earlier caller may not have bound it yet.
"""

import itertools
import random
import socket
from collections.abc import Iterator
from functools import cache

RANGE = range(12_000, 32_000)


class NoFreePortsError(OSError):
    """The port range has too few unused ports."""


@cache
def _candidates() -> Iterator[int]:
    return itertools.cycle(random.SystemRandom().sample(RANGE, len(RANGE)))


def free_ports(count: int) -> list[int]:
    """Return `count` distinct loopback ports that are currently unused. May raise `NoFreePortsError`."""
    found: list[int] = []
    for port in itertools.islice(_candidates(), len(RANGE)):
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        found.append(port)
        if len(found) == count:
            return found
    raise NoFreePortsError(f"cannot find {count} free TCP ports between {RANGE.start} and {RANGE.stop - 1}")
