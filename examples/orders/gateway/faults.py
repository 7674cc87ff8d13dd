"""The faults that the payment gateway simulates.

Invariant: a fault depends only on the seed, the idempotency key and the number of requests with that key. Timing and
arrival order do not affect it.
"""

from enum import StrEnum
from hashlib import blake2b

import msgspec


class Fault(StrEnum):
    NONE = "none"
    ERROR = "error"
    """The gateway returns 500 without charging."""
    BUSY = "busy"
    """The gateway returns 503 without charging."""
    SLOW = "slow"
    """The gateway responds slowly, but within the client's timeout."""
    STALL = "stall"
    """The gateway charges, but responds only after the client has timed out."""
    LOST_RESPONSE = "lost_response"
    """The gateway charges, then drops the connection."""
    OUTAGE = "outage"
    """The gateway returns 503 for all requests. The demo triggers this fault explicitly."""


# The fraction of requests with each fault. STALL and LOST_RESPONSE cause double charges without idempotency keys.
FAULT_RATES = {
    Fault.ERROR: 0.03,
    Fault.BUSY: 0.03,
    Fault.SLOW: 0.10,
    Fault.STALL: 0.005,
    Fault.LOST_RESPONSE: 0.02,
}
USUAL_S = (0.030, 0.080)
SLOW_S = (0.080, 0.180)
STALL_S = 1.5
"""Seconds for which a stalled response is delayed. This exceeds the client's `TIMEOUT_S`, so the client times out."""


class FaultPlan(msgspec.Struct, frozen=True):
    fault: Fault
    delay_s: float
    """Seconds before the gateway responds or drops the connection."""


def plan_fault(seed: int, key: str, request_number: int) -> FaultPlan:
    """Choose the fault for a request. `request_number` counts the requests with this key, from 1."""
    digest = blake2b(f"{seed}:{key}:{request_number}".encode(), digest_size=16).digest()
    sample = int.from_bytes(digest[:8]) / 2**64
    spread = int.from_bytes(digest[8:]) / 2**64
    fault = _fault(sample)
    if fault is Fault.STALL:
        return FaultPlan(fault, STALL_S)
    low, high = SLOW_S if fault is Fault.SLOW else USUAL_S
    return FaultPlan(fault, low + spread * (high - low))


def _fault(sample: float) -> Fault:
    for fault, share in FAULT_RATES.items():
        if sample < share:
            return fault
        sample -= share
    return Fault.NONE
