"""Commands that start, change, promote, roll back and delete rollouts."""

from typing import Annotated, Literal

import msgspec

from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.limits import MAX_ROLLOUT_TARGETS
from quorate.scheduling.model.rollout import RolloutKind, Share

MAX_ROLLOUTS = 100

ShortText = Annotated[str, msgspec.Meta(max_length=128)]
ScopeNames = Annotated[tuple[ShortText, ...], msgspec.Meta(max_length=MAX_ROLLOUT_TARGETS)]


class SetRollout(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="rollout"):
    """Start or update a rollout, which moves a share of tasks from the variant `old` to the variant `new`.

    If a rollout with this name and these two variants already exists, the command updates its share. When the variants
    are handler versions, `name` is the handler's name. The rollout is rolled back automatically if the new variant
    exceeds the failure thresholds in `rule` and fails more often than the old one.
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


class FinishRollout(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="finish_rollout"):
    """End a rollout by promoting it (all tasks use the new variant) or rolling it back (all use the old one)."""

    name: str
    state: Literal["promoted", "rolled_back"]
    reason: str = ""
    principal: str = ""


class DeleteRollout(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="drop_rollout"):
    """Delete a rollout, so that it no longer affects which handler version, strategy or flag tasks use."""

    name: str
    principal: str = ""
