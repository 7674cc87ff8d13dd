"""Turn tracing on in an application or a worker."""

import atexit
import sys

from opentelemetry.trace import TracerProvider

from quorate.client.core import PROCESS_MIDDLEWARE
from quorate.contrib.otel import spans
from quorate.contrib.otel.provider import PROVIDER
from quorate.scheduling.model.hooks import Hook, on_worker_start, on_worker_stop

WORKER_MODULE = "quorate.node.workers.process.child"
WORKER_SERVICE_NAME = "quorate"


def instrument(tracer_provider: TracerProvider | None = None) -> None:
    """Trace the submissions of every client in this process, including the one that Django's Tasks API uses.

    Calling this function again does not duplicate spans.

    Args:
        tracer_provider: The provider of Quorate's spans. Defaults to the global provider. If the application has not
            set one, this function creates it from the `OTEL_*` environment variables.

    Raises:
        ValueError: The environment selects an exporter or protocol that is not installed.
    """
    if tracer_provider is not None:
        PROVIDER.explicit = tracer_provider
    PROVIDER.prepare()
    PROVIDER.resolve()
    _trace_clients()


def uninstrument() -> None:
    """Stop tracing the submissions of clients. The global tracer provider stays in place."""
    PROVIDER.explicit = None
    if spans.trace_submission in PROCESS_MIDDLEWARE:
        PROCESS_MIDDLEWARE.remove(spans.trace_submission)


def discover() -> list[Hook]:
    """Return the hooks that trace a peer's tasks.

    Each worker calls this function if `modules` lists `quorate.contrib.otel`. You can also add its result to the
    `handlers` of an embedded peer.
    """
    return [start_tracing, flush_spans, spans.trace_attempt, spans.trace_staged_task, spans.trace_outbox_delivery]


@on_worker_start
def start_tracing() -> None:
    PROVIDER.prepare(WORKER_SERVICE_NAME)
    _trace_clients()


@on_worker_stop
def flush_spans() -> None:
    if not PROVIDER.flush() and _is_worker_process():
        # The exit handler of an application's provider would wait for the same collector for up to 30 seconds.
        atexit.unregister(getattr(PROVIDER.resolve(), "shutdown", flush_spans))


def _trace_clients() -> None:
    if spans.trace_submission not in PROCESS_MIDDLEWARE:
        PROCESS_MIDDLEWARE.append(spans.trace_submission)


def _is_worker_process() -> bool:
    return getattr(getattr(sys.modules["__main__"], "__spec__", None), "name", "") == WORKER_MODULE
