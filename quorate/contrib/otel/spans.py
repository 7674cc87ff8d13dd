"""The hooks that create spans.

Attributes follow the messaging semantic conventions: https://opentelemetry.io/docs/specs/semconv/messaging/

Invariant: spans never contain arguments, results, labels or idempotency keys.
"""

import time
import traceback
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from hashlib import blake2b
from itertools import pairwise
from typing import Any
from weakref import WeakKeyDictionary

from opentelemetry import context as otel_context
from opentelemetry import trace
from opentelemetry.trace import NonRecordingSpan, Span, SpanKind, StatusCode
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from quorate.context import Context, TimelineEntry
from quorate.contrib.otel.provider import PROVIDER
from quorate.scheduling.model.hooks import OutboxDelivery, attempt_middleware, on_outbox_delivery, submit_middleware
from quorate.scheduling.model.journal import AcceptCancel, Restart, Suspend
from quorate.scheduling.model.outcomes import Snooze
from quorate.scheduling.model.task import AttemptOutcome, Failed, Succeeded

Attributes = dict[str, str | int]
Timeline = Sequence[TimelineEntry]

READY_EVENTS = frozenset(
    {
        "submitted",
        "made_ready",
        "ready",
        "retried",
        "requeued",
        "handed_back",
        "withdrawn",
        "failing",
        "unquarantined",
        "suspended",
        "restarted",
    }
)
"""The timeline events after which a task can be waiting for a worker."""
WORKFLOW_OUTCOMES: dict[type, str] = {
    Succeeded: "succeeded",
    Failed: "failed",
    Suspend: "suspended",
    Restart: "restarted",
    AcceptCancel: "cancelled",
}
TEXT_MAX_CHARS = 16_000
"""Limits an exception's message and stack trace, because the SDK bounds its buffer only by the number of spans."""
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

# A task stores a W3C `traceparent`, whichever propagators the application uses for its other protocols.
_propagator = TraceContextTextMapPropagator()


class _AttemptSpan(NonRecordingSpan):
    """The current span in a workflow's function, which may be cached. It stands for the span of the latest attempt."""

    latest: Span

    def __getattribute__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "latest"), name)


_attempt_spans = WeakKeyDictionary[Context, _AttemptSpan]()


@submit_middleware
def trace_submission(request: dict[str, Any]) -> Iterator[None]:
    """Record a client's submission."""
    yield from _send(request, "send")


@submit_middleware
def trace_staged_task(request: dict[str, Any]) -> Iterator[None]:
    """Record that a handler created a task, which the peer submits later together with the handler's result."""
    if trace.get_current_span().get_span_context().is_valid:
        yield from _send(request, "create")
    else:
        yield  # A thread that the handler started has no current span, so the task inherits `Context.trace`.


def _send(request: dict[str, Any], operation: str) -> Iterator[None]:
    handler = str(request.get("handler", ""))
    given = request.get("traceparent")
    attributes = _describe(handler, request.get("queue"), request.get("namespace"))
    attributes |= {"messaging.operation.name": operation, "messaging.operation.type": operation}
    parent = _extract(given) if isinstance(given, str) else None
    # The span does not become current, because the middleware of all tasks in a batch is active at the same time.
    span = PROVIDER.get_tracer().start_span(f"{operation} {handler}", parent, SpanKind.PRODUCER, attributes)
    if traceparent := _format(span):
        request["traceparent"] = traceparent
    try:
        yield
    except Exception as error:
        _record_exception(span, error)
        raise
    finally:
        span.end()


@attempt_middleware
def trace_attempt(context: Context) -> Iterator[None]:
    """Record an attempt, its time in the queue, and the loss of the previous attempt."""
    tracer = PROVIDER.get_tracer()
    is_step = context.call_id != context.task
    timeline = () if is_step else context.timeline
    task = _describe(context.handler, context.queue, context.namespace, context.task)
    attributes: Attributes = {**task, "quorate.attempt": context.attempt, "quorate.phase": context.phase}
    if starts := [event for event in timeline if event.kind == "running"]:
        attributes["quorate.peer"] = starts[-1].peer
    if not context.trace and context.workflow is not None:
        context.trace = _derive_trace(context.task)
    parent = _extract(context.trace)
    # An attempt that starts without a quorum has no timeline, because it did not pass through the cluster's queue.
    if ready := next((event for event in reversed(timeline) if event.kind in READY_EVENTS), None):
        now_ns = time.time_ns()
        queued = tracer.start_span(
            f"queue {context.handler}", parent, attributes=attributes, start_time=min(_to_ns(ready.at), now_ns)
        )
        queued.end(now_ns)
        if not context.trace:
            parent = trace.set_span_in_context(queued, parent)
        _record_lost_attempt(f"lost {context.handler}", parent, task, timeline)
    if is_step:
        span = tracer.start_span(f"step {context.handler}", attributes=attributes)
    else:
        attributes |= {"messaging.operation.name": "process", "messaging.operation.type": "process"}
        span = tracer.start_span(f"process {context.handler}", parent, SpanKind.CONSUMER, attributes)
    context.trace = _format(span) or context.trace
    current = span if context.workflow is None else _follow_attempts(context, span)
    token = otel_context.attach(trace.set_span_in_context(current, parent))
    error: BaseException | None = None
    try:
        yield
    except BaseException as raised:
        error = raised
        raise
    finally:
        otel_context.detach(token)
        if context.workflow is None:
            _record_outcome(span, context.peek_stop_reason(), error)
        else:
            _record_workflow_outcome(span, context.workflow.attempt_outcome)
        span.end()


trace_attempt.wraps_workflows = True


def _follow_attempts(context: Context, span: Span) -> Span:
    """Make a span the latest one of a workflow. All attempts that continue a function have the same context."""
    follower = _attempt_spans.setdefault(context, _AttemptSpan(span.get_span_context()))
    follower.latest = span
    return follower


def _derive_trace(task: str) -> str:
    """Return the same `traceparent` in every attempt of a workflow whose submitter had none."""
    digest = blake2b(task.encode(), digest_size=24).hexdigest()
    sampler = getattr(PROVIDER.resolve(), "sampler", None)
    sampling = sampler and sampler.should_sample(otel_context.Context(), int(digest[:32], 16), "")
    return f"00-{digest[:32]}-{digest[32:]}-{'01' if sampling and sampling.decision.is_sampled() else '00'}"


def _record_workflow_outcome(span: Span, outcome: AttemptOutcome | None) -> None:
    span.set_attribute("quorate.outcome", WORKFLOW_OUTCOMES.get(type(outcome), "stopped"))
    if isinstance(outcome, Failed):
        _set_error(span, outcome.error.type, _escape(outcome.error.message))
    elif isinstance(outcome, Suspend) and outcome.hold:
        _set_error(span, outcome.hold, "")  # The reason may quote arguments.


def _record_outcome(span: Span, stop_reason: str, error: BaseException | None) -> None:
    if stop_reason == "timeout":
        outcome = "failed"
        _set_error(span, "TimeoutError", "the attempt timed out")
    elif error is None:
        outcome = "succeeded"
    elif stop_reason:
        outcome = "stopped"
        span.set_attribute("quorate.stop_reason", stop_reason)
    elif isinstance(error, Snooze):
        outcome = "snoozed"
    else:
        outcome = "failed"
        _record_exception(span, error)
    span.set_attribute("quorate.outcome", outcome)


def _record_lost_attempt(name: str, parent: otel_context.Context, task: Attributes, timeline: Timeline) -> None:
    """Record the previous attempt if its peer or worker was lost, and with it the span that the worker had started."""
    changes = [event for event in timeline if event.kind not in ("checkpoint_rejected", "escalated", "prioritized")]
    attempts = [(start, end) for start, end in pairwise(changes) if start.kind == "running"]
    if not attempts:
        return
    start, end = attempts[-1]
    if end.kind in ("requeued", "quarantined"):
        error_type = "PeerLost"
    elif end.detail == "ProcessDied" or (end.kind == "handed_back" and end.detail.startswith("the worker process")):
        error_type = "ProcessDied"
    else:
        return
    lost: Attributes = {"quorate.attempt": start.attempt, "quorate.peer": start.peer, "quorate.outcome": "lost"}
    span = PROVIDER.get_tracer().start_span(name, parent, attributes=task | lost, start_time=_to_ns(start.at))
    _set_error(span, error_type, end.detail)
    span.end(_to_ns(end.at))


@on_outbox_delivery
def trace_outbox_delivery(delivery: OutboxDelivery) -> None:
    """Record the time that a task spent in a peer's outbox."""
    if not delivery.trace:
        return
    attributes = _describe(delivery.handler, delivery.queue, delivery.namespace, delivery.task)
    attributes |= {"quorate.peer": delivery.peer, "quorate.outbox.entry": delivery.entry}
    name = f"outbox {delivery.handler}"
    parent = _extract(delivery.trace)
    start_ns = _to_ns(delivery.accepted_at)
    span = PROVIDER.get_tracer().start_span(name, parent, attributes=attributes, start_time=start_ns)
    if delivery.rejection:
        _set_error(span, delivery.rejection.partition(":")[0], delivery.rejection)
    span.end(_to_ns(max(delivery.accepted_at, delivery.settled_at)))


def _describe(handler: str, queue: object, namespace: object, task: object = None) -> Attributes:
    """Return the attributes of every span. A request may leave the queue and namespace to the cluster's defaults."""
    optional = {"messaging.destination.name": queue, "quorate.namespace": namespace, "messaging.message.id": task}
    known = {name: value for name, value in optional.items() if isinstance(value, str)}
    return {"messaging.system": "quorate", "quorate.handler": handler, **known}


def _record_exception(span: Span, error: BaseException) -> None:
    kind = type(error)
    name = kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"
    try:
        # OTLP cannot encode lone surrogates, and one such string would make the exporter drop its whole batch.
        message = _escape(str(error))
        stacktrace = _escape("".join(traceback.format_exception(error)))
    except Exception:  # noqa: BLE001 - a broken `__str__` must not replace the handler's exception
        message = stacktrace = ""
    details = {"exception.type": name, "exception.message": message, "exception.stacktrace": stacktrace}
    span.add_event("exception", details)
    _set_error(span, name, message)


def _escape(text: str) -> str:
    if len(text) > TEXT_MAX_CHARS:
        text = f"{text[: TEXT_MAX_CHARS // 2]}\n...\n{text[-TEXT_MAX_CHARS // 2 :]}"
    return text.encode(errors="backslashreplace").decode()


def _set_error(span: Span, error_type: str, description: str) -> None:
    span.set_attribute("error.type", error_type)
    span.set_status(StatusCode.ERROR, description)


def _extract(traceparent: str) -> otel_context.Context:
    return _propagator.extract({"traceparent": traceparent}, otel_context.Context())


def _format(span: Span) -> str:
    """Return the span's `traceparent`, or "" if tracing is disabled."""
    carrier: dict[str, str] = {}
    _propagator.inject(carrier, trace.set_span_in_context(span))
    return carrier.get("traceparent", "")


def _to_ns(at: datetime) -> int:
    return (at - EPOCH) // timedelta(microseconds=1) * 1000
