"""Schemas and the endpoint for the record of peer failures and their recovery."""

from collections.abc import Sequence
from datetime import datetime
from typing import Final

import msgspec

from quorate.api.endpoint import Endpoint
from quorate.api.parameters import ReadQuery


class FailureAssessmentInfo(msgspec.Struct):
    """The impact of a peer failure.

    Attributes:
        kind: `silent` if the peer crashed, hung or was partitioned, or `restarted` if it restarted before its failure
            was detected.
        correlated: Whether another peer failed at about the same time.
        running: Number of running task attempts that the failure interrupted.
        quarantined: Number of those tasks that are held because they may have crashed the peer.
        dependents: Number of tasks that depend on the interrupted tasks.
        unavailable_handlers: Handlers of the interrupted tasks that no other peer provides.
    """

    kind: str
    correlated: bool
    running: int
    quarantined: int
    dependents: int
    unavailable_handlers: Sequence[str]


class PeerRecoveryPlanInfo(msgspec.Struct):
    """How the cluster plans to recover the attempts of a failed peer.

    Attributes:
        action: `none` if nothing was lost, `elsewhere` to rerun on other peers, or `await` to wait for a peer that has
            the handlers.
        expected_s: Estimated seconds until all affected tasks run again, if known.
    """

    action: str
    expected_s: float | None


class PeerRecoveryInfo(msgspec.Struct):
    """The progress of recovery from a peer failure.

    Attributes:
        recovered_s: Seconds from the failure until all affected tasks restarted or finished. Null until then.
        returned_s: Seconds from the failure until the peer returned. Null until then.
        remaining: Number of tasks that have not restarted yet.
    """

    recovered_s: float | None
    returned_s: float | None
    remaining: int


class PeerFailureInfo(msgspec.Struct):
    """A peer failure with its impact, recovery plan and result.

    Attributes:
        id: Failure number.
        peer: Peer ID.
        incarnation: The peer's restart counter at the time of the failure.
        at: When the failure was detected.
        assessment: Impact of the failure.
        plan: The planned recovery.
        result: Result of the recovery.
    """

    id: int
    peer: str
    incarnation: int
    at: datetime
    assessment: FailureAssessmentInfo
    plan: PeerRecoveryPlanInfo
    result: PeerRecoveryInfo


class PeerFailureListInfo(msgspec.Struct):
    """Recent peer failures, newest first.

    Attributes:
        failures: The peer failures.
    """

    failures: Sequence[PeerFailureInfo]


LIST: Final = Endpoint(
    "GET",
    "/v1/failures",
    "failures",
    "List peer failures and their recovery, newest first",
    PeerFailureListInfo,
    permission="read",
    query=ReadQuery,
)
