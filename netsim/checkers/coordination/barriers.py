"""Check that either all parties pass a barrier or none does.

A barrier can be reused, and each use is called a generation. A double barrier synchronizes its parties both when they
enter and when they leave.

Invariants:
- A generation passes only when enough distinct parties have arrived.
- All parties of a generation receive the same outcome, which matches the event log.
- Each arrival belongs to one generation, and the same party's next arrival belongs to another.
- No party leaves a double barrier while another party of its generation still considers itself inside.
"""

from quorate.consensus.protocol.events import BarrierEvent
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, ObservedArrival
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class AtomicBarriers(Checker):
    name = "atomic_barriers"
    trigger = CheckTrigger.COORDINATION_EVENTS

    def __init__(self, event_log: MergedEventLog, record: CoordinationRecord) -> None:
        self._event_log = event_log
        self._arrivals = record.arrivals
        self._ended: dict[int, str] = {}
        """The outcome of each generation (one use of a barrier), by generation number."""

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for index, _, event in self._event_log.new:
            if not isinstance(event, BarrierEvent):
                continue
            self._ended[event.number] = event.kind
            if event.kind == "passed":
                arrivals = [arrival for arrival in self._arrivals if arrival.name == event.name and arrival.party]
                candidates = [arrival for arrival in arrivals if arrival.generation in (0, event.number)]
                self._check(index, event, arrivals, candidates)

    def _check(
        self, index: int, event: BarrierEvent, arrivals: list[ObservedArrival], candidates: list[ObservedArrival]
    ) -> None:
        """Check that enough parties had arrived when a barrier opened.

        When parties leave a double barrier, also check that none of them is still inside. Crashed parties are not
        required to leave.
        """
        left = {arrival.leaves for arrival in candidates if arrival.leaves}
        parties, needed = {arrival.party for arrival in candidates}, event.present if left else event.parties
        if parties and len(parties) < needed:
            raise Violation(
                self.name,
                (
                    f"log entry {index} opens barrier {event.name!r} although only {len(parties)} of {needed} "
                    "parties have arrived"
                ),
            )
        inside = [arrival.party for arrival in arrivals if arrival.generation in left and arrival.is_inside()]
        if inside:
            raise Violation(
                self.name,
                (
                    f"log entry {index} lets parties leave the double barrier {event.name!r} while party "
                    f"{inside[0]} is still working inside it"
                ),
            )

    def end(self) -> None:
        """Check that the barrier outcome reported to each party matches the cluster's event log."""
        seen: set[tuple[str, str, int]] = set()
        for arrival in self._arrivals:
            if not arrival.outcome:
                continue
            ended = self._ended.get(arrival.generation, arrival.outcome)
            if arrival.outcome != ended:
                raise Violation(
                    self.name,
                    (
                        f"barrier party {arrival} received the outcome {arrival.outcome} for generation "
                        f"{arrival.generation}, but the event log records the outcome {ended}"
                    ),
                )
            if arrival.party and (arrival.name, arrival.party, arrival.generation) in seen:
                raise Violation(
                    self.name,
                    (
                        f"barrier party {arrival} arrived twice, and both arrivals were assigned to the same "
                        f"barrier generation {arrival.generation}"
                    ),
                )
            seen.add((arrival.name, arrival.party, arrival.generation))
