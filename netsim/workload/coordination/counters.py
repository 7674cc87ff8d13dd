"""A simulated client that increments a counter once, retrying with the same idempotency key."""

import msgspec

from quorate.consensus.protocol.commands import ChangeValue, Done, IdempotentCommand
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, ObservedIncrement
from quorate.netsim.workload.coordination.requester import SimRequester, SimResponse
from quorate.scheduling.model.effects import IncrementValue

NAMESPACE = "counters"


class SimCounterClient:
    def __init__(self, requester: SimRequester, record: CoordinationRecord, counter: str) -> None:
        self._requester = requester
        self._increment = ObservedIncrement(counter, requester.host.name)
        record.increments.append(self._increment)

    def start(self, copies: int) -> None:
        """Send `copies` identical requests at once."""
        increment = self._increment
        command = msgspec.msgpack.encode(ChangeValue(IncrementValue(NAMESPACE, increment.counter, 1)))
        self._increment.open = copies
        for _ in range(copies):
            self._requester.call(
                f"increment {increment.counter}", IdempotentCommand(increment.key, command), self._on_response
            )
            self._requester.via = "any"

    def _on_response(self, response: SimResponse) -> None:
        self._increment.open -= 1
        if isinstance(response.outcome, Done):
            number = int(response.outcome.value[1])
            self._increment.numbers.append(number)
            self._requester.host.log(f"increments {self._increment.counter} to {number}")
