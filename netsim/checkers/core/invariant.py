"""The interface through which `InvariantMonitor` runs a check."""

import re
from enum import StrEnum
from typing import ClassVar

import msgspec

from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class CheckTrigger(StrEnum):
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


class Invariant(msgspec.Struct, eq=False):
    """A named property of a run. Its methods raise `Violation` if the property does not hold.

    A subclass declares its state as fields. Each instance gets its own copy of a mutable default.
    """

    name: ClassVar[str]
    """The name used in reports and in `Violation.check`. The default is the class name in snake case."""
    trigger: ClassVar[CheckTrigger] = CheckTrigger.END

    def __init_subclass__(cls) -> None:
        if "name" not in vars(cls):
            cls.name = re.sub(r"\B(?=[A-Z])", "_", cls.__name__).lower()

    def step(self, host: SimHost) -> None:
        """Check the cluster after the peer on `host` has run one iteration of its event loop."""

    def outstanding(self) -> str:
        """Describe what must still happen now that all faults have ended, or return an empty string."""
        return ""

    def end(self) -> None:
        """Run the final check, after all faults have ended and the cluster is idle."""
        if outstanding := self.outstanding():
            raise self.violation(outstanding)

    def violation(self, text: str) -> Violation:
        """Return the error that reports a violation of this invariant."""
        return Violation(self.name, text)
