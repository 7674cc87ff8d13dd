"""What was done to the cluster, counted, told as it happens and kept as events.

Law: one place knows the time of the run; everything that is told is told here.
"""

import time
from collections import Counter
from collections.abc import Callable, Sequence

from quorate.netsim.live.checks.evidence import Incident
from quorate.netsim.scenario.scenario import Fault
from quorate.netsim.scenario.trace import Trace

MAX_INCIDENT_CHARS = 300
"""Of what happened to a peer; the whole of it stands in the verdict."""
FaultFields = dict[str, str | int | float]


class RunLog:
    """say: told each thing in words, for people."""

    def __init__(self, say: Callable[[str], None]) -> None:
        self.trace = Trace(keep=True)
        self.injected_counts: Counter[str] = Counter()
        self.skipped_counts: Counter[str] = Counter()
        self.incidents: list[Incident] = []
        self.lines: list[str] = []
        """What was told so far."""
        self._report = say
        self._started_at = time.monotonic()

    def start_clock(self) -> None:
        """Time counts from now."""
        self._started_at = time.monotonic()

    def now(self) -> float:
        """Seconds since the run began."""
        return time.monotonic() - self._started_at

    def to_run_time(self, at_ns: int) -> float:
        """When a moment of the monotonic clock was."""
        return at_ns / 1e9 - self._started_at

    def report(self, words: str) -> None:
        line = f"{self.now():7.1f} s  {words}"
        self.lines.append(line)
        self._report(line)

    def record_event(self, kind: str, peer: str, **facts: str | int | float) -> None:
        self.trace.record(self.now(), kind, peer, **facts)

    def record_fault(self, fault: Fault, words: str, on: Sequence[str], to: Sequence[str] = ()) -> FaultFields:
        """`on`, `to`: the peers it came to. What it gives is for `over`."""
        self.injected_counts[fault.do] += 1
        number = sum(self.injected_counts.values())
        facts: FaultFields = {"n": number, "do": fault.do, "on": ", ".join(on), "to": ", ".join(to)}
        amount = {} if fault.amount is None else {"amount": fault.amount}
        self.record_event("fault", "", **facts, **amount)
        self.report(words)
        return facts

    def record_fault_end(self, struck: FaultFields) -> None:
        self.record_event("fault_over", "", **struck)

    def record_skip(self, kind: str, why: str) -> None:
        self.skipped_counts[kind] += 1
        self.report(f"{kind} left out: {why}")

    def record_incident(self, incident: Incident) -> None:
        self.incidents.append(incident)
        self.record_event("violation", incident.peer, check=incident.check, text=incident.words)
        self.report(f"{incident.peer}: {incident.words[:MAX_INCIDENT_CHARS]}")
