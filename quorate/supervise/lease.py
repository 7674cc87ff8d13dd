"""What a supervisor needs of a token, and how the time for which it is trusted is shared out.

Law: at `trusted_until` nothing of the command lives. The margin between that moment and the one at which the cluster
may give the token to another is the session's to keep, not the supervisor's.
"""

from dataclasses import dataclass
from typing import Protocol

from quorate.scheduling.policy.lease import safe_lease_s

MAX_GRACE_S = 10.0
MAX_MARGIN_S = 1.0


class HeldLease(Protocol):
    """A token while it is held: a lock, an election won, the active place in a standby group. Asked from one thread."""

    @property
    def fence(self) -> int:
        """Strictly rising with every grant."""

    def trusted_until(self) -> float:
        """s of CLOCK_BOOTTIME. Moves on with every renewal; lies in the past once the cluster said that it is over."""

    def is_lost(self) -> bool:
        """It will not be renewed again: nothing of the command may go on for longer than it takes to stop."""

    def release(self) -> None:
        """Nothing of the command lives, so the token may move at once. Never raises, also where it is lost already."""


@dataclass(frozen=True, slots=True)
class StopPolicy:
    """How a command is stopped: asked by SIGTERM, and killed `grace_s` later, but at least `margin_s` before the end of
    trust."""

    grace_s: float
    margin_s: float

    @classmethod
    def for_session(cls, ttl_s: float, renew_interval_s: float, grace_s: float | None = None) -> "StopPolicy":
        """For a session with this TTL. Raises ValueError where `grace_s` does not fit.

        Between two renewals there is always some trust left. Half of it is for stopping; the other half lets a renewal
        come late without costing the command its life.
        """
        spare_s = safe_lease_s(ttl_s) - renew_interval_s
        margin_s = min(MAX_MARGIN_S, ttl_s / 10)
        longest_s = spare_s / 2 - margin_s
        if longest_s < 0:
            raise ValueError(
                f"got a renewal every {renew_interval_s:g} s for a session of {ttl_s:g} s, expected one at least every"
                f" {safe_lease_s(ttl_s) - 2 * margin_s:g} s: renew more often, or take a longer session"
            )
        if grace_s is None:
            return cls(min(MAX_GRACE_S, longest_s), margin_s)
        if not 0 <= grace_s <= longest_s:
            raise ValueError(
                f"got a grace of {grace_s:g} s, expected 0 to {longest_s:g} s: the command must be dead before a"
                f" session of {ttl_s:g} s can end; take a longer one, or a shorter grace"
            )
        return cls(grace_s, margin_s)
