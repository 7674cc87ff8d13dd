"""What locks and offices guard: things that remember the highest fence they have seen.

Law: a write under a lower fence is refused. That is all they know; who may write is for the cluster to say.
"""

from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, FencedWrite, PrimitiveKey


class FencedResources:
    """All there are, each by the lock that guards it."""

    def __init__(self, record: CoordinationRecord) -> None:
        self._record = record
        self._highest: dict[PrimitiveKey, int] = {}

    def write(self, address: PrimitiveKey, request: int, fence: int) -> bool:
        """`request`: the number under which the writer was given the lock. Whether it was accepted."""
        accepted = fence >= self._highest.get(address, 0)
        if accepted:
            self._highest[address] = fence
        self._record.add_write(FencedWrite(address, request, fence, accepted))
        return accepted
