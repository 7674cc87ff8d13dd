"""Convert a live run to the simulator's event format, so that both share transcripts and reports."""

from collections.abc import Iterator

from quorate.netsim.live.checks.evidence import Evidence
from quorate.netsim.live.run_log import RunLog
from quorate.netsim.scenario.trace import TraceEvent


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
