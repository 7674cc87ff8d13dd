"""Check barriers, votes and counters, and that no coordination client waits forever."""

from quorate.consensus.protocol.events import BarrierEvent, Event
from quorate.netsim.checkers.core.checker import Checker, EventChecker
from quorate.netsim.checkers.core.invariant import CheckTrigger


class AtomicBarriers(EventChecker):
    """Checks that either all parties pass a barrier or none does.

    A barrier can be reused, and each use is called a generation. A double barrier synchronizes its parties both when
    they enter and when they leave.

    Invariants:
    - A generation passes only when enough distinct parties have arrived.
    - All parties of a generation, and all voters of a vote, receive the outcome that the event log has.
    - Each arrival belongs to one generation, and the same party's next arrival belongs to another.
    - No party leaves a double barrier while another party of its generation still considers itself inside.
    """

    trigger = CheckTrigger.COORDINATION_EVENTS

    _ended: dict[int, str] = {}
    """The outcome of each generation (one use of a barrier), by generation number."""
    _decisions: dict[str, str] = {}
    """The outcome of each vote, by name."""

    def on_event(self, event: Event) -> None:
        if isinstance(event, BarrierEvent):
            self._ended[event.number] = event.kind
            if event.primitive == "vote":
                self._decisions[event.name] = event.kind
            elif event.kind == "passed":
                self._check_opening(event)

    def _check_opening(self, event: BarrierEvent) -> None:
        """Check that enough parties had arrived when a barrier opened.

        When parties leave a double barrier, also check that none of them is still inside. Crashed parties are not
        required to leave.
        """
        arrivals = [each for each in self.record.coordination.arrivals if each.name == event.name and each.party]
        candidates = [arrival for arrival in arrivals if arrival.generation in (0, event.number)]
        left = {arrival.leaves for arrival in candidates if arrival.leaves}
        parties = {arrival.party for arrival in candidates}
        needed = event.present if left else event.parties
        if parties and len(parties) < needed:
            raise self.bad_entry(
                f"opens barrier {event.name!r} although only {len(parties)} of {needed} parties have arrived"
            )
        inside = [arrival.party for arrival in arrivals if arrival.generation in left and arrival.is_inside()]
        if inside:
            raise self.bad_entry(
                f"lets parties leave the double barrier {event.name!r} while party {inside[0]} is still working inside "
                "it"
            )

    def end(self) -> None:
        """Check that the outcome reported to each party or voter matches the cluster's event log."""
        for ballot in self.record.coordination.ballots:
            decided = self._decisions.get(ballot.name, "open")
            if ballot.outcome not in ("", decided):
                raise self.violation(f"{ballot} received the outcome {ballot.outcome}, but the vote is {decided}")
        seen: set[tuple[str, str, int]] = set()
        for arrival in self.record.coordination.arrivals:
            if not arrival.outcome:
                continue
            ended = self._ended.get(arrival.generation, arrival.outcome)
            if arrival.outcome != ended:
                raise self.violation(
                    f"barrier party {arrival} received the outcome {arrival.outcome} for generation "
                    f"{arrival.generation}, but the event log records the outcome {ended}"
                )
            if arrival.party and (arrival.name, arrival.party, arrival.generation) in seen:
                raise self.violation(
                    f"barrier party {arrival} arrived twice, and both arrivals were assigned to the same barrier "
                    f"generation {arrival.generation}"
                )
            seen.add((arrival.name, arrival.party, arrival.generation))


class IdempotentIncrements(Checker):
    """Checks that an increment with an idempotency key is applied once, however often it is sent.

    Invariant: n distinct increments of a counter return exactly the values 1 to n.
    """

    def end(self) -> None:
        returned: dict[str, list[int]] = {}
        for increment in self.record.coordination.increments:
            numbers = sorted(set(increment.numbers))
            if len(numbers) > 1:
                raise self.violation(
                    f"repeated requests to increment counter {increment.counter} with the same idempotency key "
                    f"{increment.key} returned different values: {numbers}"
                )
            returned.setdefault(increment.counter, []).extend(numbers)
        for counter, numbers in returned.items():
            if sorted(numbers) != list(range(1, len(numbers) + 1)):
                raise self.violation(
                    f"{len(numbers)} increments of counter {counter} should have returned consecutive values starting "
                    f"at 1, but returned duplicates or gaps (highest value: {max(numbers)})"
                )


class WaitersServed(Checker):
    """Checks that no coordination client waits forever.

    Simulated clients hold locks briefly, and none crashes after the faults end. Every waiter must therefore be served
    or rejected before the run ends. This detects lost wake-ups and locks that a crashed holder never releases.
    """

    def outstanding(self) -> str:
        for acquisition in self.record.coordination.acquisitions.values():
            if not acquisition.is_finished:
                return f"client {acquisition.session} has not finished acquiring and releasing {acquisition}"
        for arrival in self.record.coordination.arrivals:
            if not arrival.is_finished:
                return f"barrier party {arrival} is still waiting for the other parties"
        for ballot in self.record.coordination.ballots:
            if not ballot.is_finished:
                return f"{ballot} is still waiting for the outcome of the vote"
        for increment in self.record.coordination.increments:
            if increment.open:
                return f"the request {increment.key} to increment counter {increment.counter} has not been answered"
        return ""
