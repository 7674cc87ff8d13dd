"""A wish that was made under a key counts once, however often and to whomever it was said.

Law: of n wishes to count one more, all of one counter, each was told another number, and they are those from 1 to n.
"""

from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class IdempotentIncrements:
    name = "counted_once"
    trigger = CheckTrigger.END

    def __init__(self, parties: CoordinationRecord) -> None:
        self._increments = parties.increments

    def step(self, machine: SimHost) -> None:
        """What was counted shows in the sum."""

    def end(self) -> None:
        told: dict[str, list[int]] = {}
        for wish in self._increments:
            numbers = sorted(set(wish.numbers))
            if len(numbers) > 1:
                raise Violation(self.name, f"wish {wish.key} to count {wish.counter} was told {numbers}")
            told.setdefault(wish.counter, []).extend(numbers)
        for counter, numbers in told.items():
            if sorted(numbers) != list(range(1, len(numbers) + 1)):
                text = f"{len(numbers)} wishes to count {counter} were told numbers up to {max(numbers)}"
                raise Violation(self.name, text)
