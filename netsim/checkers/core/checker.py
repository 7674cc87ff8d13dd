"""The base class of all checkers."""

from collections.abc import Sequence
from enum import Enum
from typing import Generic, TypeVar

from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost

T = TypeVar("T")


class CheckTrigger(Enum):
    """Selects when a checker runs.

    A step is one iteration of a peer's event loop. Running each checker only after the steps that are relevant to it
    keeps simulations fast.
    """

    STEP = "every step"
    PERIODIC = "several times per virtual second"
    ROLE_CHANGE = "role or term of the peer changed"
    STATE_CHANGE = "role, term, commit index or state of the peer changed"
    EVENTS = "a peer emitted new events"
    COORDINATION_EVENTS = "a peer emitted new session, lock or barrier events"
    END = "only at the end of the run"


class Checker:
    """Verifies an invariant from the observable behavior of peers. Subclasses override `step`, `end` or both."""

    name: str
    """The name used in reports and in `Violation.check`."""
    trigger = CheckTrigger.END

    def step(self, host: SimHost) -> None:
        """Check the cluster after the peer on `host` has run one iteration of its event loop.

        Raises `Violation` on failure.
        """

    def end(self) -> None:
        """Run the final check, after all faults have ended and the cluster is idle. Raises `Violation` on failure."""

    def violation(self, text: str) -> Violation:
        """Return the error that reports a violation of this invariant."""
        return Violation(self.name, text)


class Cursor(Generic[T]):
    """A position in a list that only grows."""

    def __init__(self, items: Sequence[T]) -> None:
        self._items = items
        self._position = 0

    def take(self) -> Sequence[T]:
        """Return the items that were appended since the last call."""
        start, self._position = self._position, len(self._items)
        return self._items[start:]
