"""One program that counts something, once.

Law: the wish has a key, and is repeated under it until it is known what became of it.
"""

import msgspec

from quorate.consensus.protocol.commands import ChangeValue, Done, IdempotentCommand
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, ObservedIncrement
from quorate.netsim.workload.coordination.requester import SimRequester, SimResponse
from quorate.scheduling.model.effects import IncrementValue

NAMESPACE = "counters"


class SimCounterClient:
    def __init__(self, asking: SimRequester, record: CoordinationRecord, counter: str) -> None:
        self._requester = asking
        self._increment = ObservedIncrement(counter, asking.host.name)
        record.increments.append(self._increment)

    def start(self, askers: int) -> None:
        """`askers`: how often the same is told at once."""
        counted = self._increment
        wish = msgspec.msgpack.encode(ChangeValue(IncrementValue(NAMESPACE, counted.counter, 1)))
        self._increment.open = askers
        for _ in range(askers):
            self._requester.call(f"count {counted.counter}", IdempotentCommand(counted.key, wish), self._on_response)
            self._requester.via = "any"

    def _on_response(self, answer: SimResponse) -> None:
        self._increment.open -= 1
        if isinstance(answer.outcome, Done):
            number = int(answer.outcome.value[1])
            self._increment.numbers.append(number)
            self._requester.host.log(f"is told that it is number {number} of {self._increment.counter}")
