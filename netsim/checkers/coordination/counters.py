"""Check that an increment with an idempotency key is applied once, however often it is sent.

Invariant: n distinct increments of a counter return exactly the values 1 to n.
"""

from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord
from quorate.netsim.scenario.violation import Violation


class IdempotentIncrements(Checker):
    name = "idempotent_increments"

    def __init__(self, record: CoordinationRecord) -> None:
        self._increments = record.increments

    def end(self) -> None:
        returned: dict[str, list[int]] = {}
        for increment in self._increments:
            numbers = sorted(set(increment.numbers))
            if len(numbers) > 1:
                raise Violation(
                    self.name,
                    (
                        f"repeated requests to increment counter {increment.counter} with the same "
                        f"idempotency key {increment.key} returned different values: {numbers}"
                    ),
                )
            returned.setdefault(increment.counter, []).extend(numbers)
        for counter, numbers in returned.items():
            if sorted(numbers) != list(range(1, len(numbers) + 1)):
                text = (
                    f"{len(numbers)} increments of counter {counter} should have returned consecutive "
                    "values starting at 1, but returned duplicates or gaps (highest value: "
                    f"{max(numbers)})"
                )
                raise Violation(self.name, text)
