"""What is asked of rollouts: begin or change one, promote it or roll it back, forget it."""

from typing import Annotated, Literal

import msgspec

from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.rollout import RolloutKind, Share

MAX_ROLLOUTS = 100
MAX_SCOPE_NAMES = 100
"""Namespaces, and peers, that one may name."""

ShortText = Annotated[str, msgspec.Meta(max_length=128)]
ScopeNames = Annotated[tuple[ShortText, ...], msgspec.Meta(max_length=MAX_SCOPE_NAMES)]


class SetRollout(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="rollout"):
    """With the old and the new that it has, it goes on with another share; with others it begins anew.

    `name`: of the handler, for versions of one. `rule`: so many failures of the new, that are so great a share of its
    ends in the window and a greater one than that of the old, roll it back.
    """

    name: Annotated[str, msgspec.Meta(min_length=1, max_length=128)]
    kind: RolloutKind
    old: ShortText
    new: ShortText
    share: Share
    namespaces: ScopeNames = ()
    peers: ScopeNames = ()
    rule: BreakerRule | None = None
    principal: str = ""


class FinishRollout(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="settle_rollout"):
    """From now on everybody gets the new, or the old."""

    name: str
    state: Literal["promoted", "rolled_back"]
    reason: str = ""
    principal: str = ""


class DeleteRollout(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="drop_rollout"):
    """Nothing is said any more about which of the two anybody gets."""

    name: str
    principal: str = ""
