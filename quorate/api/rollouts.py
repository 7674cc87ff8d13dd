"""Schemas and endpoints for canary rollouts of handler versions, strategies, policies and feature flags."""

from collections.abc import Sequence
from datetime import datetime
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.api.endpoint import IDEMPOTENT, Resource, read
from quorate.api.types import Identifier, Reason, integer_range, matching, seconds_range
from quorate.scheduling.model.limits import MAX_ROLLOUT_TARGETS
from quorate.scheduling.model.rollout import VERSION_DESCRIPTION, VERSION_PATTERN, RolloutKind

VariantName = Annotated[str, matching(VERSION_PATTERN.pattern, f"a version or a name: {VERSION_DESCRIPTION}")]


class RollbackRuleRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Thresholds for automatic rollback.

    The rollout is rolled back when the new variant reaches both thresholds and has a higher failure rate than the old
    one.

    Attributes:
        percent: Minimum percentage of failed attempts in the window.
        failures: Minimum number of failed attempts in the window.
        window: Length of the sliding window, in seconds.
    """

    percent: Annotated[int, integer_range(1, 100)] = 20
    failures: Annotated[int, Meta(ge=1, le=1000000, description="an integer, at least 1")] = 5
    window: Annotated[float, seconds_range(1, 86400)] = 600.0


class RolloutRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A request to start a canary rollout, or to change the settings of one that is in progress.

    The request updates the existing rollout if `new` names the version that is already being rolled out.

    Attributes:
        kind: What is being rolled out.
        new: The new handler version, strategy or policy. Omit it for a flag.
        old: The variant being replaced. Defaults to the one currently in use.
        percent: Percentage of tasks that get the new variant.
        namespaces: Namespaces to include. If empty, all are included.
        peers: Peers to include. If empty, all are included.
        auto_rollback: Thresholds for automatic rollback. If null, only an operator can roll back.
    """

    kind: RolloutKind = "handler"
    new: VariantName | None = None
    old: VariantName | None = None
    percent: Annotated[float, Meta(ge=0, le=100, description="0 to 100 in steps of 0.01")] = 5.0
    namespaces: Annotated[
        tuple[Identifier, ...], Meta(max_length=MAX_ROLLOUT_TARGETS, description="namespace names")
    ] = ()
    peers: Annotated[tuple[Identifier, ...], Meta(max_length=MAX_ROLLOUT_TARGETS, description="peer IDs")] = ()
    auto_rollback: RollbackRuleRequest | None = None


class RolloutDecisionRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Options for promoting or rolling back a rollout.

    Attributes:
        reason: Free-text reason, recorded for operators.
    """

    reason: Reason = ""


class VariantInfo(msgspec.Struct):
    """Statistics of the attempts that used either the old or the new version during a rollout.

    Attributes:
        value: Version or name of the variant.
        succeeded: Number of successful attempts.
        failed: Number of failed attempts.
        lost: Number of attempts that were interrupted by a peer failure.
        failed_percent: Percentage of attempts that failed or were interrupted. Null if none has finished.
        mean_run: Mean run time of successful attempts, in seconds.
    """

    value: str
    succeeded: int
    failed: int
    lost: int
    failed_percent: float | None
    mean_run: float | None


class RolloutChangeInfo(msgspec.Struct):
    """An entry in the history of a rollout.

    Attributes:
        at: When the event occurred.
        action: The change, such as `started` or `promoted`.
        principal: Principal that made the change. Null if it was automatic or unauthenticated.
        detail: Human-readable details.
    """

    at: datetime
    action: str
    principal: str | None
    detail: str


class RollbackRuleInfo(msgspec.Struct):
    """Thresholds for automatic rollback.

    Attributes:
        percent: Minimum percentage of failed attempts in the window.
        failures: Minimum number of failed attempts in the window.
        window: Length of the sliding window, in seconds.
    """

    percent: int
    failures: int
    window: float


class RolloutInfo(msgspec.Struct):
    """The state of a rollout.

    Attributes:
        kind: What is being rolled out.
        state: `in_progress`, `promoted` or `rolled_back`.
        old: The version or value being replaced.
        new: The version or value being rolled out.
        percent: Percentage of tasks that get the new variant.
        namespaces: Namespaces that take part in the rollout. If empty, all do.
        peers: Peers that take part in the rollout. If empty, all do.
        auto_rollback: Thresholds for automatic rollback. If null, only an operator can roll back.
        variants: Statistics of the old and the new variant, in that order.
        history: Recent changes, oldest first.
        missing_versions: Handler versions that no eligible peer provides. Tasks that need them wait.
    """

    name: str
    kind: str
    state: str
    old: str
    new: str
    percent: float
    namespaces: Sequence[str]
    peers: Sequence[str]
    auto_rollback: RollbackRuleInfo | None
    variants: Sequence[VariantInfo]
    history: Sequence[RolloutChangeInfo]
    missing_versions: Sequence[str]


class RolloutListInfo(msgspec.Struct):
    """All rollouts, sorted by name."""

    rollouts: list[RolloutInfo]


_ROLLOUT: Final = Resource("/v1/rollouts/{name}", "rollout_")

LIST: Final = read("/v1/rollouts", "rollouts", "List rollouts", RolloutListInfo)
GET: Final = _ROLLOUT.get("rollout", "Get a rollout with statistics for both variants", RolloutInfo)
PUT: Final = _ROLLOUT.put("rollout_set", "Start or update a rollout", "operate", RolloutRequest, RolloutInfo)
PROMOTE: Final = _ROLLOUT.action(
    "promote", "Switch all tasks to the new variant", "operate", RolloutDecisionRequest, RolloutInfo, retry=IDEMPOTENT
)
ROLL_BACK: Final = _ROLLOUT.action(
    "rollback",
    "Switch all tasks back to the old variant",
    "operate",
    RolloutDecisionRequest,
    RolloutInfo,
    retry=IDEMPOTENT,
)
DELETE: Final = _ROLLOUT.delete(
    "rollout_delete",
    "Delete a rollout, so that each peer uses its own default version of the handler, plugin or flag",
    "operate",
)
