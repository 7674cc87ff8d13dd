"""Check that the cluster recovered after the demo killed one peer and froze another."""

import re
from collections.abc import Mapping, Sequence

from examples.orders.checks.books import CheckResult
from examples.orders.demo.incidents import MIN_INTERRUPTED_ATTEMPTS, Incident
from examples.orders.shop.attempts import AttemptStart
from quorate.launcher import remove_attempt_failures

MAX_FAILOVER_S = 2.0
# Warnings about an unreachable peer are expected. An error indicates a bug in Quorate or in the demo.
_ALARM = re.compile(r"Traceback|\[(error|critical)|\w*Error: ")


_TIME = re.compile(r"[-0-9]{10}[ T][:.,0-9]{8,}Z? *")


def check_recovery(incidents: Sequence[Incident], attempt_starts: Sequence[AttemptStart]) -> list[CheckResult]:
    """Check the cluster's recovery from the killed leader and from the frozen peer.

    Each fault must have interrupted running tasks, a new leader must have taken over quickly, and both peers must have
    rejoined the cluster.
    """
    return [
        _check_interrupted_work(incidents, "killed", "kill interrupted work"),
        _check_interrupted_work(incidents, "frozen", "freeze interrupted work"),
        _check_failover(incidents),
        *(_check_rejoined(incidents, attempt_starts, kind) for kind in ("killed", "frozen")),
    ]


def logs_clean(logs: Mapping[str, Sequence[str]]) -> CheckResult:
    """Check that no log contains an error other than a failed attempt, and that no peer's log is empty."""
    name = "no errors logged"
    silent = sorted(process for process, lines in logs.items() if not lines and process != "gateway")
    if silent:
        return CheckResult(name, ok=False, detail=f"nothing was logged by {', '.join(silent)}")
    alarms = [
        f"{process}: {line}"
        for process, lines in logs.items()
        for line in remove_attempt_failures("\n".join(lines)).splitlines()
        if _ALARM.match(_without_time(line))
    ]
    if alarms:
        return CheckResult(name, ok=False, detail=f"{alarms[0]} ({len(alarms):,} such lines)")
    return CheckResult(name, ok=True, detail=f"no error in {sum(map(len, logs.values())):,} lines")


def _without_time(line: str) -> str:
    """Remove the timestamp from a log line, if it has one."""
    return _TIME.sub("", line)


def _check_interrupted_work(incidents: Sequence[Incident], kind: str, name: str) -> CheckResult:
    hits = [incident.running for incident in incidents if incident.kind == kind]
    if not hits:
        return CheckResult(name, ok=False, detail=f"no peer was {kind}")
    repeated = f" (repeated {len(hits) - 1} times)" if len(hits) > 1 else ""
    return CheckResult(name, ok=max(hits) >= MIN_INTERRUPTED_ATTEMPTS, detail=f"{max(hits)} running tasks{repeated}")


def _check_failover(incidents: Sequence[Incident]) -> CheckResult:
    name = "leader failover time"
    times = [incident.failover_s for incident in incidents if incident.kind == "killed"]
    if not times:
        return CheckResult(name, ok=False, detail="no peer was killed")
    if None in times:
        return CheckResult(name, ok=False, detail="no write was acknowledged after the kill")
    worst = max(seconds for seconds in times if seconds is not None)
    return CheckResult(name, ok=worst <= MAX_FAILOVER_S, detail=f"{worst:.2f} s (limit: {MAX_FAILOVER_S:g} s)")


def _check_rejoined(incidents: Sequence[Incident], attempt_starts: Sequence[AttemptStart], kind: str) -> CheckResult:
    """Check that the killed or frozen peer became ready again and then ran tasks."""
    name = f"{kind} peer rejoined"
    of_kind = [incident for incident in incidents if incident.kind == kind]
    if not of_kind:
        return CheckResult(name, ok=False, detail=f"no peer was {kind}")
    last = of_kind[-1]
    if last.rejoin_s is None:
        return CheckResult(name, ok=False, detail=f"peer {last.peer} never became ready")
    ready_ns = last.returned_ns + int(last.rejoin_s * 1e9)
    attempts = sum(start.peer == last.peer and start.at_ns > ready_ns for start in attempt_starts)
    detail = f"peer {last.peer} was ready after {last.rejoin_s:.1f} s and ran {attempts:,} more attempts"
    return CheckResult(name, ok=attempts > 0, detail=detail)
