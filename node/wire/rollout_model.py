"""What may be asked of rollouts, and what is told of them.

Law: as in `model.py`.
"""

from collections.abc import Sequence
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from quorate.consensus.protocol.commands.rollouts import MAX_SCOPE_NAMES
from quorate.node.wire.names import PATTERN_END, Identifier
from quorate.scheduling.model.rollout import VERSION_DESCRIPTION, VERSION_PATTERN

Kind = Literal["handler", "strategy", "policy", "flag"]
Value = Annotated[
    str,
    Meta(pattern=f"^{VERSION_PATTERN.pattern}{PATTERN_END}", description=f"a version or a name: {VERSION_DESCRIPTION}"),
]
PercentAsked = Annotated[float, Meta(ge=0, le=100, description="percent of the tasks, 0 to 100 in steps of 0.01")]


class RollbackRuleRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The new is taken back by itself when so many of its attempts, that are so great a share of those that ended in
    the window, have failed, and a greater share than of the old."""

    percent: Annotated[int, Meta(ge=1, le=100, description="of the attempts that ended in the window, 1 to 100")] = 20
    failures: Annotated[int, Meta(ge=1, le=1_000_000, description="at least so many of them, 1 or more")] = 5
    window: Annotated[float, Meta(ge=1, le=86_400, description="seconds, 1 to 86,400")] = 600.0


class RolloutRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Give the new to a share of the tasks. With the same `new` as before it goes on with what is asked now."""

    kind: Kind = "handler"
    new: Value | None = None
    """Of a handler the version, else the name of the strategy or policy; a flag has none: it is on."""
    old: Value | None = None
    """null: what everybody has now."""
    percent: PercentAsked = 5.0
    namespaces: Annotated[
        tuple[Identifier, ...], Meta(max_length=MAX_SCOPE_NAMES, description="only of these; none: of all")
    ] = ()
    peers: Annotated[
        tuple[Identifier, ...], Meta(max_length=MAX_SCOPE_NAMES, description="only on these; none: on all")
    ] = ()
    roll_back: RollbackRuleRequest | None = None
    """null: only a person takes it back."""


class RolloutDecisionRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    why: Annotated[str, Meta(max_length=500, description="at most 500 characters, kept with the rollout")] = ""


class VariantInfo(msgspec.Struct):
    """How attempts have ended while the rollout was under way. `lost`: with their peer. `failed_percent`: of all these;
    `mean_run`: seconds, of those that succeeded; null: none yet."""

    value: str
    succeeded: int
    failed: int
    lost: int
    failed_percent: float | None
    mean_run: float | None


class RolloutChangeInfo(msgspec.Struct):
    """`by`: null if its own rule did it, or nobody had logged in."""

    at: str
    did: str
    by: str | None
    detail: str


class RollbackRuleInfo(msgspec.Struct):
    percent: int
    failures: int
    window: float


class RolloutInfo(msgspec.Struct):
    """`state`: `in_progress`, `promoted` (everybody gets the new) or `rolled_back` (the old). `trail`: the last steps,
    the oldest first."""

    name: str
    kind: str
    state: str
    old: str
    new: str
    percent: float
    namespaces: Sequence[str]
    peers: Sequence[str]
    roll_back: RollbackRuleInfo | None
    compared: Sequence[VariantInfo]
    """The old, then the new."""
    trail: Sequence[RolloutChangeInfo]
    lacking: Sequence[str]
    """Versions of a handler that tasks get and no peer has that is to run them: those tasks wait until one does."""


class RolloutListInfo(msgspec.Struct):
    """In the order of their names."""

    rollouts: list[RolloutInfo]
