"""What a checker is.

Law: a checker knows nothing of how peers work. It looks at what they did, said and flushed, and compares.
"""

from enum import Enum
from typing import Protocol

from quorate.netsim.world.host import SimHost


class CheckTrigger(Enum):
    """Which steps a checker has to see: those after nothing it looks at has changed are spared."""

    PERIODIC = "a few times a virtual second"
    ROLE_CHANGE = "role or term of the peer changed"
    STATE_CHANGE = "role, term, commit index or state of the peer changed"
    EVENTS = "the cluster's story went on"
    COORDINATION_EVENTS = "the story told of programs outside, and of what they hold or wait for"
    END = "only the end"


class Checker(Protocol):
    name: str
    """As in tables, reports and `Violation.check`."""
    trigger: CheckTrigger

    def step(self, machine: SimHost) -> None:
        """After a step of a peer. Raises Violation."""

    def end(self) -> None:
        """When all has settled. Raises Violation."""
