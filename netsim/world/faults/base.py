"""What all kinds of faults share: whom they hit, what they draw."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING, ClassVar

from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.scenario.scenario import Fault
from quorate.netsim.world.clock import SeededEntropy

if TYPE_CHECKING:
    from quorate.netsim.world.world import World

EndFault = Callable[[], None]


class FaultKind(ABC):
    """`strike` says how to end it, or None: there was nothing to strike. `tells_itself`: what it does is counted where
    it happens, not when it is prepared.

    Of `amount`: `bounds`, least and most, where it is a number; `words` where it is one of these; `needs_amount`: there
    is none to take where a fault names none.

    Of the rest of a fault: `has_other_side`: `to` means something; `strikes_all`: `on` does not; `lasts`: `for_s` does.
    """

    counted_when_triggered: ClassVar[bool] = False
    bounds: ClassVar[tuple[float, float] | None] = None
    choices: ClassVar[frozenset[str]] = frozenset()
    needs_amount: ClassVar[bool] = False
    has_other_side: ClassVar[bool] = False
    is_cluster_wide: ClassVar[bool] = False
    has_duration: ClassVar[bool] = True

    def __init__(self, fault: Fault, draw: SeededEntropy) -> None:
        self.fault = fault
        self.rng = draw

    @abstractmethod
    def inject(self, world: "World") -> EndFault | None: ...

    def targets(self, world: "World") -> list[PeerId]:
        """Whom it hits, roles taken as they are now; all, if it names nobody."""
        return resolve_peers(world, self.fault.on, []) if self.fault.on else list(world.ids)

    def other_side(self, world: "World") -> list[PeerId]:
        """The other side; everybody else, if it names nobody."""
        here = self.targets(world)
        return [peer for peer in resolve_peers(world, self.fault.to or ("others",), here) if peer not in here]

    @classmethod
    def check_amount(cls, amount: float | str | None) -> str:
        """What `amount` should have been; "": it is right."""
        if isinstance(amount, str):
            is_right = amount in cls.choices
        elif amount is None:
            is_right = not cls.needs_amount
        else:
            is_right = cls.bounds is not None and cls.bounds[0] <= amount <= cls.bounds[1]
        if is_right:
            return ""
        if cls.bounds is not None:
            return f"a number from {cls.bounds[0]:g} to {cls.bounds[1]:g}"
        return f"one of {', '.join(sorted(cls.choices))}" if cls.choices else "none"

    def amount_or(self, default: float) -> float:
        return float(self.fault.amount) if isinstance(self.fault.amount, int | float) else default

    def duration_or(self, default: float) -> float:
        return default if self.fault.for_s is None else self.fault.for_s


def resolve_peers(world: "World", names: tuple[str, ...], here: list[PeerId]) -> list[PeerId]:
    """Peers of names and roles, each once, in the order of the world; `others`: all that are not `here`."""
    found: set[PeerId] = set()
    for name in names:
        if name in ("leader", "follower"):
            found.update(_with_role(world, name))
        elif name == "all":
            found.update(world.ids)
        elif name == "others":
            found.update(peer for peer in world.ids if peer not in here)
        else:
            found.add(name)
    return [peer for peer in world.ids if peer in found]


def _with_role(world: "World", role: str) -> list[PeerId]:
    """One, or nobody: the leader, or the first that lives and is not."""
    leader = world.leader()
    if role == "leader":
        return [] if leader is None else [leader.id]
    return [machine.id for machine in world.live() if leader is None or machine.id != leader.id][:1]


def nothing_to_undo() -> None:
    """What struck has nothing that lasts."""
