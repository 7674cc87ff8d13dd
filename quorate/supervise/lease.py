"""The lease interface that the supervisor needs, and the timing for stopping a supervised command.

Invariant: all processes of the command have exited by the lease deadline (`trusted_until`). That deadline already
includes a safety margin, so it comes before the cluster can give the lease to another client.
"""

from dataclasses import dataclass
from typing import Protocol

from quorate.scheduling.policy.lease import safe_lease_s

MAX_GRACE_S = 10.0
MAX_MARGIN_S = 1.0


class HeldLease(Protocol):
    """A held lock or leadership, such as a `quorate.Grant`. The supervisor uses it from one thread."""

    @property
    def fence(self) -> int:
        """The fencing token, which is greater than that of every earlier holder."""

    @property
    def trusted_until(self) -> float:
        """The lease deadline in CLOCK_BOOTTIME seconds. It is in the past once another may hold the lease."""

    @property
    def has_ended(self) -> bool:
        """Whether the lease is permanently lost, in which case the supervised command must stop now."""

    def release(self) -> None:
        """Release the lease after the supervised command has exited."""


@dataclass(frozen=True, slots=True)
class StopPolicy:
    """The timing for stopping a command.

    SIGKILL follows SIGTERM after `grace_s`, and is sent at least `margin_s` before the lease deadline.
    """

    grace_s: float
    margin_s: float

    @classmethod
    def for_session(cls, ttl_s: float, renew_interval_s: float, grace_s: float | None = None) -> "StopPolicy":
        """Compute when to send SIGTERM and SIGKILL to a supervised command, given the lease's TTL and renewal interval.

        When a renewal is due, the lease has about `ttl_s - renew_interval_s` seconds left. Up to half of that time is
        reserved for stopping the command. The rest allows the renewal to be late without the command being stopped.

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
