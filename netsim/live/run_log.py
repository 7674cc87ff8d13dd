"""The clock, progress output, fault counters and events of a live run, in the format of the simulator's trace."""

import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence

from quorate.netsim.live.evidence import Evidence, Incident
from quorate.netsim.scenario.scenario import Fault
from quorate.netsim.scenario.trace import Trace, TraceEvent

MAX_INCIDENT_CHARS = 300
"""Maximum length of a peer's failure message in the progress output. The check's result has the full text."""
FaultFields = dict[str, str | int | float]


class RunLog:
    """Records what happens during a run and passes each progress line to `report`."""

    def __init__(self, report: Callable[[str], None]) -> None:
        self.trace = Trace(keep=True)
        self.injected_counts: Counter[str] = Counter()
        self.skipped_counts: Counter[str] = Counter()
        self._targets: list[tuple[str, Sequence[str]]] = []
        self.incidents: list[Incident] = []
        self.lines: list[str] = []
        """The progress lines so far."""
        self._report = report
        self._started_at = time.monotonic()

    def start_clock(self) -> None:
        self._started_at = time.monotonic()

    def now(self) -> float:
        """Return the seconds since the run started."""
        return time.monotonic() - self._started_at

    def to_run_time(self, at_ns: int) -> float:
        """Convert monotonic nanoseconds to seconds since the run started."""
        return at_ns / 1e9 - self._started_at

    def report(self, message: str) -> None:
        line = f"{self.now():7.1f} s  {message}"
        self.lines.append(line)
        self._report(line)

    def record_event(self, kind: str, peer: str, **fields: str | int | float) -> None:
        self.trace.record(self.now(), kind, peer, **fields)

    def record_fault(self, fault: Fault, message: str, on: Sequence[str], to: Sequence[str] = ()) -> FaultFields:
        """Record that a fault was injected and which peers it hit. Pass the return value to `record_fault_end`."""
        self.injected_counts[fault.do] += 1
        self._targets.append((fault.do, on))
        number = sum(self.injected_counts.values())
        fields: FaultFields = {"n": number, "do": fault.do, "on": ", ".join(on), "to": ", ".join(to)}
        amount = {} if fault.amount is None else {"amount": fault.amount}
        self.record_event("fault", "", **fields, **amount)
        self.report(message)
        return fields

    def count_faults(self, peers: Sequence[str]) -> Counter[str]:
        """Count the injected faults of each kind that hit any of the given peers."""
        return Counter(kind for kind, on in self._targets if any(peer in peers for peer in on))

    def record_fault_end(self, fields: FaultFields) -> None:
        self.record_event("fault_over", "", **fields)

    def record_skip(self, kind: str, reason: str) -> None:
        self.skipped_counts[kind] += 1
        self.report(f"skipped fault {kind}: {reason}")

    def record_incident(self, incident: Incident) -> None:
        self.incidents.append(incident)
        self.record_event("violation", incident.peer, check=incident.check, text=incident.message)
        self.report(f"{incident.peer}: {incident.message[:MAX_INCIDENT_CHARS]}")


def build_events(evidence: Evidence, run_log: RunLog) -> list[TraceEvent]:
    """Merge fault, client and handler events in time order."""
    events = [*run_log.trace.events, *_client_events(evidence, run_log), *_handler_events(evidence, run_log)]
    return sorted(events, key=lambda event: event.at)


def _client_events(evidence: Evidence, run_log: RunLog) -> Iterator[TraceEvent]:
    for number, request in enumerate(evidence.requests):
        client_fields: dict[str, str | int | float] = {"n": number, "client": request.process}
        invoked, ended = run_log.to_run_time(request.invoked_ns), run_log.to_run_time(request.ended_ns)
        yield TraceEvent(
            invoked,
            "invoke",
            request.via,
            {**client_fields, "via": request.via, "do": request.action, "key": request.key},
        )
        yield TraceEvent(
            ended, "response", request.via, {**client_fields, "outcome": request.outcome, "detail": request.error}
        )


def _handler_events(evidence: Evidence, run_log: RunLog) -> Iterator[TraceEvent]:
    for effect in evidence.effects or ():
        fields: dict[str, str | int | float] = {"task": effect.task, "fence": effect.fence, "run": effect.run}
        yield TraceEvent(run_log.to_run_time(effect.at_ns), "attempt", effect.peer, fields)
        if effect.ended_ns:
            yield TraceEvent(
                run_log.to_run_time(effect.ended_ns), "attempt_over", effect.peer, {**fields, "how": effect.outcome}
            )
