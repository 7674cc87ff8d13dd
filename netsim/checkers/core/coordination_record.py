"""Records of what the simulated coordination clients requested and observed.

The records describe only the clients' view. They are append-only, except for operations still in progress.
"""

from collections.abc import Callable
from typing import NamedTuple

from quorate.scheduling.model.limits import PrimitiveKind

PrimitiveKey = tuple[str, str, str]
"""The (kind, namespace, name) of a lock, semaphore or election."""


class FencedWrite(NamedTuple):
    """A client's write to an external resource that a lock protects.

    `address` identifies the lock, and `request` is the number of the request with which the client acquired it.
    """

    address: PrimitiveKey
    request: int
    fence: int
    accepted: bool


class ObservedAcquisition:
    """One client's use of a lock or semaphore, which it may acquire repeatedly.

    The client requests `share` permits out of a total of `limit`. A share of 0 means exclusive access.
    """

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
        """The fencing tokens that the client received in its latest acquisition, one for each lock."""
        self.assumes_held: Callable[[], bool] = _always_false
        """Returns whether the client currently considers itself the holder of all requested locks."""

    @property
    def weight(self) -> int:
        """The number of permits that this acquisition uses. An exclusive lock uses all of them."""
        return self.share or self.limit

    def __str__(self) -> str:
        return f"{self.kind} {' and '.join(self.names)}"


class ObservedArrival:
    """One arrival at a barrier.

    Attributes:
        party: Name of the arriving party. Empty if the client only waits.
        nth: How many times this party has arrived, including this time.
        generation: Identifies the use of the barrier that this arrival belongs to, or 0 before the response.
        outcome: The reported outcome of that generation.
        leaves: For a departure from a double barrier, the generation that the party entered. Otherwise 0.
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
        """Returns whether the client currently considers itself inside a double barrier."""

    def __str__(self) -> str:
        return f"{self.party} at {self.name}"


class ObservedBallot:
    """The ballot of one simulated client in a vote, and the outcome that the client received.

    `vote` is the ID that the cluster assigned to the vote. It is 0 until the client learns that ID.
    """

    __slots__ = ("is_finished", "name", "outcome", "vote", "voter")

    def __init__(self, name: str, voter: str) -> None:
        self.name = name
        self.voter = voter
        self.vote = 0
        self.outcome = ""
        self.is_finished = False

    def __str__(self) -> str:
        return f"voter {self.voter} of {self.name}"


class ObservedIncrement:
    """One increment of a counter, which a client may send several times with one idempotency key.

    `open` is the number of those requests that are unanswered. `numbers` holds the counter value in each response.
    """

    __slots__ = ("counter", "key", "numbers", "open")

    def __init__(self, counter: str, key: str) -> None:
        self.counter = counter
        self.key = key
        self.open = 0
        self.numbers: list[int] = []


class CoordinationRecord:
    def __init__(self) -> None:
        self.acquisitions: dict[str, ObservedAcquisition] = {}
        """The record of each client's use of a lock or semaphore, by the name of the client's session."""
        self.grants: list[tuple[ObservedAcquisition, list[int]]] = []
        """Every successful acquisition that was reported to a client, with its fencing tokens."""
        self.sessions: dict[str, Callable[[], bool]] = {}
        """For each session, a function that returns whether its client currently considers it valid."""
        self.writes: list[FencedWrite] = []
        self.arrivals: list[ObservedArrival] = []
        self.ballots: list[ObservedBallot] = []
        self.increments: list[ObservedIncrement] = []
        self.stale_writes = 0
        """Number of rejected writes by former lock holders."""

    def add_acquisition(self, acquisition: ObservedAcquisition) -> None:
        self.acquisitions[acquisition.session] = acquisition

    def add_write(self, write: FencedWrite) -> None:
        self.writes.append(write)
        self.stale_writes += not write.accepted


def _always_false() -> bool:
    return False
