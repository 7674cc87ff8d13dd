"""The lease interface that the supervisor needs, and the schedule for stopping a command.

Invariant: no process of the command is alive at `trusted_until`. The session, not the supervisor, provides the safety
margin between that time and the reassignment of the lease.
"""

from dataclasses import dataclass
from typing import Protocol

from quorate.scheduling.policy.lease import safe_lease_s

MAX_GRACE_S = 10.0
MAX_MARGIN_S = 1.0


class HeldLease(Protocol):
    """A held lock or leadership. The supervisor calls it from one thread."""

    @property
    def fence(self) -> int:
        """The fencing token, which increases with every grant."""

    def trusted_until(self) -> float:
        """Return the lease deadline in CLOCK_BOOTTIME seconds. It is in the past once the lease has been revoked."""

    def is_lost(self) -> bool:
        """Return whether the lease is permanently lost, in which case the command must stop now."""

    def release(self) -> None:
        """Release the lease after the command has exited. This must not raise, even if the lease is lost."""


@dataclass(frozen=True, slots=True)
class StopPolicy:
    """SIGKILL follows SIGTERM after `grace_s`, and comes at least `margin_s` before the lease deadline."""

    grace_s: float
    margin_s: float

    @classmethod
    def for_session(cls, ttl_s: float, renew_interval_s: float, grace_s: float | None = None) -> "StopPolicy":
        """Derive a policy from a session's TTL and renewal interval.

        Half of the lease time that remains just before a renewal is reserved for stopping. The other half tolerates
        late renewals.

        Raises:
            ValueError: The renewal interval or `grace_s` is too long for the TTL.
        """
        spare_s = safe_lease_s(ttl_s) - renew_interval_s
        margin_s = min(MAX_MARGIN_S, ttl_s / 10)
        longest_s = spare_s / 2 - margin_s
        if longest_s < 0:
            raise ValueError(
                f"got a renewal interval of {renew_interval_s:g} s for a TTL of {ttl_s:g} s, expected at "
                f"most {safe_lease_s(ttl_s) - 2 * margin_s:g} s; renew more often or increase the TTL"
            )
        if grace_s is None:
            return cls(min(MAX_GRACE_S, longest_s), margin_s)
        if not 0 <= grace_s <= longest_s:
            raise ValueError(
                f"got a grace period of {grace_s:g} s, expected 0 to {longest_s:g} s so that the command "
                f"stops within the TTL of {ttl_s:g} s; shorten the grace period or increase the TTL"
            )
        return cls(grace_s, margin_s)
