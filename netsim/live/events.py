"""A run on real processes as events, as those of the virtual world are: for the same transcript and the same report.

Law: what clients and handlers did is put in its place in time beside what was done to the peers.
"""

from collections.abc import Iterator

from quorate.netsim.live.checks.evidence import Evidence
from quorate.netsim.live.run_log import RunLog
from quorate.netsim.scenario.trace import TraceEvent


def build_events(evidence: Evidence, tally: RunLog) -> list[TraceEvent]:
    """All events, in order of time."""
    events = [*tally.trace.events, *_client_events(evidence, tally), *_handler_events(evidence, tally)]
    return sorted(events, key=lambda event: event.at)


def _client_events(evidence: Evidence, tally: RunLog) -> Iterator[TraceEvent]:
    for number, request in enumerate(evidence.asked):
        who: dict[str, str | int | float] = {"n": number, "client": request.process}
        invoked, ended = tally.to_run_time(request.invoked_ns), tally.to_run_time(request.ended_ns)
        yield TraceEvent(
            invoked, "invoke", request.via, {**who, "via": request.via, "do": request.do, "key": request.key}
        )
        yield TraceEvent(ended, "told", request.via, {**who, "outcome": request.outcome, "detail": request.words})


def _handler_events(evidence: Evidence, tally: RunLog) -> Iterator[TraceEvent]:
    for effect in evidence.effects or ():
        facts: dict[str, str | int | float] = {"task": effect.task, "fence": effect.fence, "run": effect.run}
        yield TraceEvent(tally.to_run_time(effect.at_ns), "attempt", effect.peer, facts)
        if effect.over_ns:
            yield TraceEvent(
                tally.to_run_time(effect.over_ns), "attempt_over", effect.peer, {**facts, "how": effect.how}
            )
