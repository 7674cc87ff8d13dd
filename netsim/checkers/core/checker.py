"""The interface that every checker implements."""

from enum import Enum
from typing import Protocol

from quorate.netsim.world.host import SimHost


class CheckTrigger(Enum):
    """Selects the peer steps after which a checker runs. Skipping irrelevant steps keeps simulations fast."""

    PERIODIC = "several times per virtual second"
    ROLE_CHANGE = "role or term of the peer changed"
    STATE_CHANGE = "role, term, commit index or state of the peer changed"
    EVENTS = "a peer emitted new events"
    COORDINATION_EVENTS = "a peer emitted new session, lock or barrier events"
    END = "only at the end of the run"


class Checker(Protocol):
    """Verifies an invariant from the observable behavior of peers."""

    name: str
    """The name used in reports and in `Violation.check`."""
    trigger: CheckTrigger

    def step(self, host: SimHost) -> None:
        """Check the cluster after the peer on `host` has run a step. Raises `Violation` on failure."""

    def end(self) -> None:
        """Check the cluster after it has settled. Raises `Violation` on failure."""
