"""The base class of all fault kinds, and the resolution of roles such as `leader` to peer IDs."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import ClassVar

from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.scenario.scenario import Fault
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.cluster import SimCluster

EndFault = Callable[[], None]


class FaultKind(ABC):
    """A kind of fault. The class attributes declare which `Fault` fields it uses.

    Attributes:
        counted_when_triggered: The fault is counted when it takes effect instead of when it is injected.
        bounds: The minimum and maximum of a numeric `amount`.
        choices: The allowed values of a string `amount`.
        needs_amount: `amount` has no default.
        has_other_side: The fault uses `to`.
        is_cluster_wide: The fault ignores `on`.
        has_duration: The fault uses `for_s`.
    """

    counted_when_triggered: ClassVar[bool] = False
    bounds: ClassVar[tuple[float, float] | None] = None
    choices: ClassVar[frozenset[str]] = frozenset()
    needs_amount: ClassVar[bool] = False
    has_other_side: ClassVar[bool] = False
    is_cluster_wide: ClassVar[bool] = False
    has_duration: ClassVar[bool] = True

    def __init__(self, fault: Fault, rng: SeededEntropy) -> None:
        self.fault = fault
        self.rng = rng

    @abstractmethod
    def inject(self, world: SimCluster) -> EndFault | None:
        """Apply the fault and return a function that ends it, or None if the fault had no target."""

    def targets(self, world: SimCluster) -> list[PeerId]:
        """Return the peers that the fault targets (`Fault.on`), resolving roles such as `leader`.

        Defaults to all peers.
        """
        return resolve_peers(world, self.fault.on, []) if self.fault.on else list(world.ids)

    def other_side(self, world: SimCluster) -> list[PeerId]:
        """Return the peers on the other side of a network fault (`Fault.to`). Defaults to all that are not targets."""
        targets = self.targets(world)
        return [peer for peer in resolve_peers(world, self.fault.to or ("others",), targets) if peer not in targets]

    @classmethod
    def check_amount(cls, amount: float | str | None) -> str:
        """Describe the expected amount if `amount` is invalid. Otherwise return an empty string."""
        if isinstance(amount, str):
            is_valid = amount in cls.choices
        elif amount is None:
            is_valid = not cls.needs_amount
        else:
            is_valid = cls.bounds is not None and cls.bounds[0] <= amount <= cls.bounds[1]
        if is_valid:
            return ""
        if cls.bounds is not None:
            return f"a number from {cls.bounds[0]:g} to {cls.bounds[1]:g}"
        return f"one of {', '.join(sorted(cls.choices))}" if cls.choices else "none"

    def amount_or(self, default: float) -> float:
        return float(self.fault.amount) if isinstance(self.fault.amount, int | float) else default

    def duration_or(self, default: float) -> float:
        return default if self.fault.for_s is None else self.fault.for_s


def resolve_peers(world: SimCluster, names: tuple[str, ...], targets: list[PeerId]) -> list[PeerId]:
    """Convert peer IDs and role names, such as `leader`, to a sorted list of distinct peer IDs.

    The role name `others` selects all peers that are not in `targets`.
    """
    found: set[PeerId] = set()
    for name in names:
        if name in ("leader", "follower"):
            found.update(_with_role(world, name))
        elif name == "all":
            found.update(world.ids)
        elif name == "others":
            found.update(peer for peer in world.ids if peer not in targets)
        else:
            found.add(name)
    return [peer for peer in world.ids if peer in found]


def _with_role(world: SimCluster, role: str) -> list[PeerId]:
    """Return a list with one running peer that has the given role (leader or follower), or an empty list."""
    leader = world.leader()
    if role == "leader":
        return [] if leader is None else [leader.id]
    return [host.id for host in world.live() if leader is None or host.id != leader.id][:1]


def nothing_to_undo() -> None:
    """Do nothing. This is the cleanup function for faults that have no lasting effect."""
