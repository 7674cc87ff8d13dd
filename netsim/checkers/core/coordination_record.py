"""What programs outside the cluster wanted, believed, did and were told, in order.

Law: append-only but for what is still under way. Nothing here says what the cluster thinks.
"""

from collections.abc import Callable
from typing import NamedTuple

from quorate.consensus.protocol.commands.coordination import PrimitiveKind

PrimitiveKey = tuple[str, str, str]
"""(kind, namespace, name) of a lock, a semaphore, an election."""


class FencedWrite(NamedTuple):
    """To what `address` guards. `request`: the number under which the writer was given it."""

    address: PrimitiveKey
    request: int
    fence: int
    accepted: bool


class ObservedAcquisition:
    """To hold something, once or several times one after the other. `share` of `limit`, as `Acquire` has them."""

    __slots__ = (
        "assumes_held",
        "fences",
        "is_finished",
        "kind",
        "limit",
        "names",
        "namespace",
        "priority",
        "session",
        "share",
    )

    def __init__(
        self,
        kind: PrimitiveKind,
        namespace: str,
        names: tuple[str, ...],
        share: int,
        limit: int,
        priority: int,
        session: str,
    ) -> None:
        self.kind = kind
        self.namespace = namespace
        self.names = names
        self.share = share
        self.limit = limit
        self.priority = priority
        self.session = session
        self.is_finished = False
        self.fences: list[int] = []
        """Of the last grant that the program has heard of."""
        self.assumes_held: Callable[[], bool] = _always_false
        """Whether the program believes, at this moment of true time, that it holds all of it."""

    @property
    def weight(self) -> int:
        """Of the limit, how much it takes."""
        return self.share or self.limit

    def __str__(self) -> str:
        return f"{self.kind} {' and '.join(self.names)}"


class ObservedArrival:
    """Of one party, for the `nth` time. `round`: the number it was told; 0: none yet. `told`: how that has ended.
    `leaves`: the round that it has passed and now wants to leave; 0: it comes. Without a party it only waits.
    """

    __slots__ = ("generation", "is_finished", "is_inside", "leaves", "name", "nth", "outcome", "party")

    def __init__(self, name: str, party: str, nth: int, leaves: int = 0) -> None:
        self.name = name
        self.party = party
        self.nth = nth
        self.leaves = leaves
        self.generation = 0
        self.outcome = ""
        self.is_finished = False
        self.is_inside: Callable[[], bool] = _always_false
        """Whether the program believes, at this moment of true time, to be behind the first door of two."""

    def __str__(self) -> str:
        return f"{self.party} at {self.name}"


class ObservedBallot:
    """One voter. `vote`: the number it was told; 0: none yet. `told`: what was decided."""

    __slots__ = ("is_finished", "name", "outcome", "vote", "voter")

    def __init__(self, name: str, voter: str) -> None:
        self.name = name
        self.voter = voter
        self.vote = 0
        self.outcome = ""
        self.is_finished = False

    def __str__(self) -> str:
        return f"{self.voter} who votes on {self.name}"


class ObservedPermit(NamedTuple):
    """Something that was let through. `at`: from when on, in ms of the cluster's life."""

    limiter: str
    rate: int
    burst: int
    at: int


class ObservedIncrement:
    """One wish to count. `open`: askers without an answer. `numbers`: what the others were told."""

    __slots__ = ("counter", "key", "numbers", "open")

    def __init__(self, counter: str, key: str) -> None:
        self.counter = counter
        self.key = key
        self.open = 0
        self.numbers: list[int] = []


class CoordinationRecord:
    def __init__(self) -> None:
        self.acquisitions: dict[str, ObservedAcquisition] = {}
        """By the session they hang on."""
        self.grants: list[tuple[ObservedAcquisition, list[int]]] = []
        """Each time one was told that it holds what it wants, with the fences it was told."""
        self.sessions: dict[str, Callable[[], bool]] = {}
        """Whether each is trusted, at this moment of true time, by the program that opened it."""
        self.writes: list[FencedWrite] = []
        self.arrivals: list[ObservedArrival] = []
        self.ballots: list[ObservedBallot] = []
        self.permits: list[ObservedPermit] = []
        self.increments: list[ObservedIncrement] = []
        self.stale_writes = 0
        """Tried by those who held a lock no more, and refused."""

    def add_acquisition(self, wish: ObservedAcquisition) -> None:
        self.acquisitions[wish.session] = wish

    def add_write(self, write: FencedWrite) -> None:
        self.writes.append(write)
        self.stale_writes += not write.accepted


def _always_false() -> bool:
    return False
