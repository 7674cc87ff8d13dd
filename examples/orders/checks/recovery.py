"""Did the cluster stand the mishaps? Pure functions over what was measured, like `books`."""

import re
from collections.abc import Mapping, Sequence

from examples.orders.checks.books import CheckResult
from examples.orders.demo.incidents import MIN_INTERRUPTED_ATTEMPTS, Incident
from examples.orders.shop.attempts import AttemptStart

MAX_FAILOVER_S = 2.0
# A peer that is gone is worth a warning to the others. An error is a defect: of the cluster, or of this demo.
_ALARM = re.compile(r"Traceback|\[(error|critical)|\w*Error: ")


_TIME = re.compile(r"[-0-9]{10}[ T][:.,0-9]{8,}Z? *")


def check_recovery(mishaps: Sequence[Incident], begun: Sequence[AttemptStart]) -> list[CheckResult]:
    """One finding each: the kill and the freeze hit work, the cluster led again in time, both peers came back and
    worked.
    """
    return [
        _check_interrupted_work(mishaps, "killed", "kill hit running work"),
        _check_interrupted_work(mishaps, "frozen", "freeze hit running work"),
        _check_failover(mishaps),
        *(_check_rejoined(mishaps, begun, kind) for kind in ("killed", "frozen")),
    ]


def logs_clean(logs: Mapping[str, Sequence[str]]) -> CheckResult:
    """No error and no traceback in any log. A peer always has something to say; an empty log is no evidence."""
    name = "logs clean"
    silent = sorted(process for process, lines in logs.items() if not lines and process != "gateway")
    if silent:
        return CheckResult(name, ok=False, detail=f"nothing was logged by {', '.join(silent)}")
    alarms = [
        f"{process}: {line}" for process, lines in logs.items() for line in lines if _ALARM.match(_without_time(line))
    ]
    if alarms:
        return CheckResult(name, ok=False, detail=f"{alarms[0]} ({len(alarms):,} such lines)")
    return CheckResult(name, ok=True, detail=f"no error in {sum(map(len, logs.values())):,} lines")


def _without_time(line: str) -> str:
    """A log line begins with date and time; a traceback does not."""
    return _TIME.sub("", line)


def _check_interrupted_work(mishaps: Sequence[Incident], kind: str, name: str) -> CheckResult:
    hits = [mishap.running for mishap in mishaps if mishap.kind == kind]
    if not hits:
        return CheckResult(name, ok=False, detail=f"no peer was {kind}")
    repeated = f", after {len(hits) - 1} that hit fewer" if len(hits) > 1 else ""
    return CheckResult(
        name, ok=max(hits) >= MIN_INTERRUPTED_ATTEMPTS, detail=f"{max(hits)} attempts cut short{repeated}"
    )


def _check_failover(mishaps: Sequence[Incident]) -> CheckResult:
    name = "led again after the kill"
    times = [mishap.failover_s for mishap in mishaps if mishap.kind == "killed"]
    if not times:
        return CheckResult(name, ok=False, detail="no peer was killed")
    if None in times:
        return CheckResult(name, ok=False, detail="no write was acknowledged any more")
    worst = max(seconds for seconds in times if seconds is not None)
    return CheckResult(name, ok=worst <= MAX_FAILOVER_S, detail=f"{worst:.2f} s (at most {MAX_FAILOVER_S:g} s)")


def _check_rejoined(mishaps: Sequence[Incident], begun: Sequence[AttemptStart], kind: str) -> CheckResult:
    """Ready again, and it took work again: readiness alone is only a word."""
    name = f"{kind} peer back by itself"
    of_kind = [mishap for mishap in mishaps if mishap.kind == kind]
    if not of_kind:
        return CheckResult(name, ok=False, detail=f"no peer was {kind}")
    last = of_kind[-1]
    if last.rejoin_s is None:
        return CheckResult(name, ok=False, detail=f"{last.peer} never said that it was ready")
    ready_ns = last.returned_ns + int(last.rejoin_s * 1e9)
    attempts = sum(one.peer == last.peer and one.at_ns > ready_ns for one in begun)
    says = f"{last.peer} ready after {last.rejoin_s:.1f} s, then ran {attempts:,} attempts"
    return CheckResult(name, ok=attempts > 0, detail=says)
