"""A life that the state takes for an earlier one gets a later number.

The lives of a new data folder are numbered from the wall clock. If that is behind now (a machine without a battery),
or was ahead when the folder before was made, the state refuses all that this peer says as a late word of the dead.

Laws:
- Only a life that never had a session does this, so it holds nothing. One that was really replaced stays refused.
- The new number is durable before anything is said under it.
"""

from typing import Protocol

from quorate.consensus.machine import Machine
from quorate.consensus.ports import Ports
from quorate.consensus.proposer import Proposer
from quorate.consensus.raft import Raft

LEAP_BITS = 16
"""Far, and by chance: past lives of the old folder that the state has not heard yet, and apart from another new one."""


class Surroundings(Protocol):
    """What this needs of its peer."""

    machine: Machine
    ports: Ports
    proposer: Proposer
    raft: Raft


class Renumbering:
    def __init__(self, peer: Surroundings) -> None:
        self._peer = peer
        self._chosen = peer.proposer.incarnation

    def begin(self) -> None:
        peer = self._peer
        newest = peer.machine.newest_life(peer.proposer.me)
        if newest <= self._chosen:
            return  # the new number is on its way to the disk
        chosen = self._chosen = newest + (1 << LEAP_BITS) + peer.ports.entropy.getrandbits(LEAP_BITS)
        peer.raft.skip_to(chosen, lambda: peer.proposer.go_on_as(chosen))
