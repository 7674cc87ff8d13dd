"""Check that no task is assigned to a peer while a circuit breaker blocks it.

Invariants:
- While the breaker of a handler or peer is open, no task is started for that handler or on that peer.
- An open breaker becomes half-open on time.
- While a breaker is half-open, the number of concurrent trial attempts (probes) stays within its limit.
"""

from quorate.consensus.protocol.events import BreakerEvent, TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.world import World
from quorate.scheduling.model.breaker import DEFAULT_PEER_RULE, BreakerRule
from quorate.scheduling.model.task import State, TaskId

BreakerKey = tuple[str, str]


class BreakersEnforced(LedgerChecker):
    name = "breakers_enforced"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._rule = world.conditions.breaker
        self._open: dict[BreakerKey, int] = {}
        """Maps each open circuit breaker to the time (ms on the cluster's clock) when it must become half-open."""
        self._probing: dict[BreakerKey, set[TaskId]] = {}
        """The running probe attempts of each half-open breaker."""
        self._failing: dict[TaskId, str] = {}

    def read(self, entry: LedgerEntry) -> None:
        for event in entry.events:
            if isinstance(event, BreakerEvent):
                self._on_breaker_event(entry, event)
            elif isinstance(event, TaskEvent):
                self._on_task_event(entry.at, event)
        for name, due in self._open.items():
            if due <= entry.elapsed:
                raise Violation(
                    self.name,
                    (
                        f"the circuit breaker of {' '.join(name)} is still open after log entry "
                        f"{entry.at}; it should have been half-open at {due} ms"
                    ),
                )

    def _on_breaker_event(self, entry: LedgerEntry, event: BreakerEvent) -> None:
        name = (event.breaker, event.name)
        self._open.pop(name, None)
        self._probing.pop(name, None)
        if event.kind == "opened":
            self._open[name] = entry.elapsed + self._rule_of(name).open_ms
        elif event.kind == "half_open":
            self._probing[name] = set()

    def _rule_of(self, name: BreakerKey) -> BreakerRule:
        return self._rule if name[0] == "handler" and self._rule is not None else DEFAULT_PEER_RULE

    def _on_task_event(self, index: int, event: TaskEvent) -> None:
        options = event.record.options
        if event.kind == "failing" and options is not None and options.on_failure is not None:
            self._failing[event.task] = options.on_failure.handler
        elif event.kind == "retried":
            self._failing.pop(event.task, None)
        if event.state is not State.RUNNING:
            for probing in self._probing.values():
                probing.discard(event.task)
        if event.kind != "running" or not (self._open or self._probing):
            return
        for name in (("handler", self._failing.get(event.task, event.handler)), ("peer", event.peer)):
            if name in self._open:
                raise Violation(
                    self.name,
                    (
                        f"log entry {index} starts task {event.task} although the circuit breaker of "
                        f"{' '.join(name)} is open"
                    ),
                )
            probes = self._probing.get(name)
            if probes is not None:
                probes.add(event.task)
                if len(probes) > self._rule_of(name).probes:
                    raise Violation(
                        self.name,
                        (
                            f"log entry {index} starts task {event.task}, so {len(probes)} trial attempts "
                            "are running, which is more than the half-open circuit breaker of "
                            f"{' '.join(name)} allows"
                        ),
                    )
