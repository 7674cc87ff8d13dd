"""The inputs of a placement strategy: the task's requirements and the peers that can run it.

Invariant: all inputs except the load come from replicated state and are the same on every peer. The leader passes on
each peer's load once per second, so peers can briefly disagree about it. A ranking is only advisory.
The claim in the Raft log decides which peer runs the task.
"""

from typing import Annotated

import msgspec

from quorate.scheduling.model.options import Constraint
from quorate.scheduling.model.types import Ms, TaskId

Permille = Annotated[int, msgspec.Meta(ge=0, le=1_000)]


class PeerLoad(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """The load that a peer reports every second. Attempt statistics cover roughly the last minute."""

    cpu: Permille = 0
    """CPU usage of the whole host, in thousandths."""
    memory: Permille = 0
    """Memory usage of the whole host, in thousandths."""
    per_minute: Annotated[int, msgspec.Meta(ge=0, le=1 << 40)] = 0
    """Attempts finished per minute."""
    failed: Permille = 0
    """Share of finished attempts that raised a handler error, in thousandths."""
    mean_ms: Ms = 0
    """Mean run time of finished attempts, or 0 if there are none."""
    leader_rtt_ms: Ms = 0
    """The shortest recent round trip to the Raft leader, or 0 on the leader and before the first measurement."""


class PlacementRequest(msgspec.Struct, frozen=True):
    """The properties of a task that affect placement.

    Amounts in `requires` are in thousandths of a unit. `origin` is the region of the peer that accepted the task.
    """

    id: TaskId
    seq: int
    handler: str
    namespace: str
    queue: str
    priority: int
    requires: dict[str, int]
    where: tuple[Constraint, ...]
    prefer: tuple[Constraint, ...]
    origin: str


class Candidate(msgspec.Struct, frozen=True):
    """A peer that has the handler, satisfies the `where` constraints and has enough total resources for the task.

    The resources may currently be in use. Resource amounts and `cost` are in thousandths of a unit.
    """

    peer: str
    region: str
    capabilities: tuple[str, ...]
    labels: dict[str, str]
    resources: dict[str, int]
    free: dict[str, int]
    """Resources not held by running attempts."""
    cost: int
    slots: int
    running: int
    load: PeerLoad
