"""What may be asked of barriers and latches, and how they are told."""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from quorate.node.wire.lock_model import Owner, SessionId, Why
from quorate.scheduling.model.barrier import (
    MAX_BARRIER_TIMEOUT_MS,
    MAX_RETENTION_MS,
    PARTIES_MAX,
    BarrierStyle,
    OnDeath,
)

LONGEST_S = MAX_BARRIER_TIMEOUT_MS // 1000
KEPT_S = MAX_RETENTION_MS // 1000
A_MINUTE_S = 60.0
TEN_MINUTES_S = 600.0
A_DAY_S = 24 * 3600.0

Parties = Annotated[int, Meta(ge=1, le=PARTIES_MAX, description=f"a whole number from 1 to {PARTIES_MAX:,}")]
Timeout = Annotated[float, Meta(ge=0.001, le=LONGEST_S, description=f"seconds, 0.001 to {LONGEST_S:,}")]
Keep = Annotated[float, Meta(ge=0, le=KEPT_S, description=f"seconds, 0 to {KEPT_S:,}")]


class BarrierArriveRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`party`: a name that no other party has; one started again takes its own place. `parties`: so many have to come.
    `timeout`: if they are not all there by then, none passes, and all are told. `session`: if it ends, the party is
    dead, and `on_death` says whether that breaks the round or the others pass without it; without a session it counts
    until the round is over. `style`: `again` (after each round the next), `once` (having passed, it stays open) or
    `double` (they leave together too). `keep`: for so long whoever asks again is told how it ended."""

    party: Owner
    parties: Parties
    timeout: Timeout = A_MINUTE_S
    session: SessionId | None = None
    on_death: OnDeath = "break"
    style: BarrierStyle = "cyclic"
    keep: Keep = TEN_MINUTES_S


class BarrierLeaveRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`party` and `timeout` as when it arrived. Who leaves while others are still missing is to them as if it had
    died."""

    party: Owner
    timeout: Timeout = A_MINUTE_S


class LatchRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`count`: it opens when so many have counted down; everybody says the same. `lasts`: if that takes longer, it is
    given up. `keep`: for so long it stays open."""

    count: Parties
    lasts: Timeout = A_DAY_S
    keep: Keep = A_DAY_S


class LatchCountDownRequest(LatchRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`party`: counts once, however often it comes; without one every request counts, and a repeated Idempotency-Key
    does not."""

    party: Owner | None = None


class LatchWaitRequest(LatchRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`timeout`: the answer comes when the latch opens, or after so many seconds (202)."""

    timeout: Annotated[float, Meta(ge=0, le=LONGEST_S, description=f"seconds, 0 to {LONGEST_S:,}")] = A_MINUTE_S


class BarrierReleaseRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`outcome`: those who are there pass without the others, or none does."""

    outcome: Literal["passed", "broken"] = "passed"
    why: Why = ""


class GenerationInfo(msgspec.Struct):
    """`round`: a number that is greater for every later one. `state`: `passed`, or `open` while others are missing
    (202: ask again under the same Idempotency-Key, here or elsewhere). `present`: how many of the `parties` are
    there."""

    name: str
    round: int
    state: str
    present: int
    parties: int
    detail: str = ""


class ArrivalInfo(msgspec.Struct):
    """`session`: null if it counts whatever becomes of it. `is_lost`: it has died, and is not waited for."""

    party: str
    session: str | None
    since: str
    principal: str
    is_lost: bool


class BarrierInfo(msgspec.Struct):
    """A barrier or latch. `round`: null when nobody is there. `state`: `idle`, `open`, `leaving` (a double barrier that
    some have not left yet) or `passed` (once for all). `ends_in`: seconds until it is given up, or forgotten. `who`:
    the first 100 that are there."""

    namespace: str
    name: str
    round: int | None = None
    state: str = "idle"
    present: int = 0
    parties: int = 0
    on_death: str | None = None
    style: str | None = None
    ends_in: float | None = None
    who: list[ArrivalInfo] = []


class BarrierListInfo(msgspec.Struct):
    """Those in use, by name; `who` is left out. `cursor`: ask with it for what comes next; null at the end."""

    found: list[BarrierInfo]
    cursor: str | None


class BarrierReleaseInfo(msgspec.Struct):
    """The number of the round that was ended."""

    round: int
