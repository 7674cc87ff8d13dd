"""Simulated external resources that are protected by fencing tokens.

A resource remembers the highest token that it has seen and rejects writes with a lower one. It knows nothing else about
the lock.
"""

from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, FencedWrite, PrimitiveKey


class FencedResources:
    """The simulated external resources that locks protect, one per lock. Each rejects stale fencing tokens."""

    def __init__(self, record: CoordinationRecord) -> None:
        self._record = record
        self._highest: dict[PrimitiveKey, int] = {}

    def write(self, address: PrimitiveKey, request: int, fence: int) -> bool:
        """Attempt a write and return whether it was accepted.

        `request` is the number of the request that acquired the lock.
        """
        accepted = fence >= self._highest.get(address, 0)
        if accepted:
            self._highest[address] = fence
        self._record.add_write(FencedWrite(address, request, fence, accepted))
        return accepted
