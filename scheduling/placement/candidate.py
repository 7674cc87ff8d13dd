"""What a placement strategy is shown: the task as far as it matters where it runs, and the peers that may run it.

Law: all of it stands in the replicated state, so every peer shows its strategy the same. What a strategy answers is
advice; the claim decides.
"""

from typing import Annotated

import msgspec

from quorate.scheduling.model.options import Constraint
from quorate.scheduling.model.types import Ms, TaskId

Permille = Annotated[int, msgspec.Meta(ge=0, le=1_000)]


class PeerLoad(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """How a peer does, as it says with every renewal of its session. Attempts: of the last minute or so."""

    cpu: Permille = 0
    """Of the machine's processors in use, by whomever."""
    memory: Permille = 0
    """Of the machine's memory in use."""
    per_minute: Annotated[int, msgspec.Meta(ge=0, le=1 << 40)] = 0
    """Attempts ended."""
    failed: Permille = 0
    """Of these, with an error of the handler."""
    mean_ms: Ms = 0
    """Of their run times; 0: none has ended."""


class PlacementRequest(msgspec.Struct, frozen=True):
    """The task. `requires` in thousandths. `origin`: the region of the peer that took it in."""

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
    """A peer that has the handler, meets `where` and has enough of everything, if perhaps not now. Amounts and `cost`
    in thousandths."""

    peer: str
    region: str
    capabilities: tuple[str, ...]
    labels: dict[str, str]
    resources: dict[str, int]
    free: dict[str, int]
    """Of the resources, what no running attempt holds."""
    cost: int
    slots: int
    running: int
    load: PeerLoad
