"""What programs outside the cluster wanted, believed, did and were told, in order.

Law: append-only but for what is still under way. Nothing here says what the cluster thinks.
"""

from collections.abc import Callable
from typing import NamedTuple

from quorate.consensus.commands.coordination import PrimitiveKind

Address = tuple[str, str, str]
"""(kind, namespace, name) of a lock, a semaphore, an election."""


class Write(NamedTuple):
    """To what `address` guards. `request`: the number under which the writer was given it."""

    address: Address
    request: int
    fence: int
    accepted: bool


class Wish:
    """To hold something, once or several times one after the other. `share` of `limit`, as `Acquire` has them."""

    __slots__ = (
        "fences",
        "is_believed",
        "is_over",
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
        self.is_over = False
        self.fences: list[int] = []
        """Of the last grant that the program has heard of."""
        self.is_believed: Callable[[], bool] = _no
        """Whether the program believes, at this moment of true time, that it holds all of it."""

    @property
    def weight(self) -> int:
        """Of the limit, how much it takes."""
        return self.share or self.limit

    def __str__(self) -> str:
        return f"{self.kind} {' and '.join(self.names)}"


class Arrival:
    """Of one party, for the `nth` time. `round`: the number it was told; 0: none yet. `told`: how that has ended.
    `leaves`: the round that it has passed and now wants to leave; 0: it comes. Without a party it only waits.
    """

    __slots__ = ("is_inside", "is_over", "leaves", "name", "nth", "party", "round", "told")

    def __init__(self, name: str, party: str, nth: int, leaves: int = 0) -> None:
        self.name = name
        self.party = party
        self.nth = nth
        self.leaves = leaves
        self.round = 0
        self.told = ""
        self.is_over = False
        self.is_inside: Callable[[], bool] = _no
        """Whether the program believes, at this moment of true time, to be behind the first door of two."""

    def __str__(self) -> str:
        return f"{self.party} at {self.name}"


class Voted:
    """One voter. `vote`: the number it was told; 0: none yet. `told`: what was decided."""

    __slots__ = ("is_over", "name", "told", "vote", "voter")

    def __init__(self, name: str, voter: str) -> None:
        self.name = name
        self.voter = voter
        self.vote = 0
        self.told = ""
        self.is_over = False

    def __str__(self) -> str:
        return f"{self.voter} who votes on {self.name}"


class Paced(NamedTuple):
    """Something that was let through. `at`: from when on, in ms of the cluster's life."""

    limiter: str
    rate: int
    burst: int
    at: int


class Counted:
    """One wish to count. `open`: askers without an answer. `numbers`: what the others were told."""

    __slots__ = ("counter", "key", "numbers", "open")

    def __init__(self, counter: str, key: str) -> None:
        self.counter = counter
        self.key = key
        self.open = 0
        self.numbers: list[int] = []


class Parties:
    def __init__(self) -> None:
        self.wishes: dict[str, Wish] = {}
        """By the session they hang on."""
        self.given: list[tuple[Wish, list[int]]] = []
        """Each time one was told that it holds what it wants, with the fences it was told."""
        self.sessions: dict[str, Callable[[], bool]] = {}
        """Whether each is trusted, at this moment of true time, by the program that opened it."""
        self.writes: list[Write] = []
        self.arrivals: list[Arrival] = []
        self.voted: list[Voted] = []
        self.paced: list[Paced] = []
        self.counted: list[Counted] = []
        self.stale_writes = 0
        """Tried by those who held a lock no more, and refused."""

    def wish(self, wish: Wish) -> None:
        self.wishes[wish.session] = wish

    def write(self, write: Write) -> None:
        self.writes.append(write)
        self.stale_writes += not write.accepted


def _no() -> bool:
    return False
