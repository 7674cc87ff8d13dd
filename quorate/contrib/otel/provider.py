"""Select the tracer provider, create one from the `OTEL_*` variables if the application has none, and flush it.

Invariants:
- A provider that the application has set is never replaced or shut down.
- Only background threads wait for the collector, except for `flush`, which waits at most `FLUSH_TIMEOUT_S`.
"""

import atexit
import functools
import logging
import os
import threading
from importlib.metadata import entry_points

from opentelemetry import trace
from opentelemetry.sdk.resources import SERVICE_NAME, Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter

SCOPE = "quorate"
FLUSH_TIMEOUT_S = 1.5
"""Shorter than the two seconds that a stopping peer always allows for stop hooks."""
OTLP_EXPORTERS = {"http/protobuf": "otlp_proto_http", "grpc": "otlp_proto_grpc"}
"""The entry point of the exporter for each OTLP protocol."""

log = logging.getLogger("quorate.otel")


class ProviderSelector:
    """Chooses the provider that was passed to `instrument`, the application's global one, or a default. Thread-safe."""

    def __init__(self) -> None:
        self.explicit: trace.TracerProvider | None = None
        self._default: TracerProvider | None = None
        self._lock = threading.Lock()
        self._flusher: threading.Thread | None = None

    def prepare(self, service_name: str = "") -> None:
        """Create the default provider if it may be needed, so that invalid settings are reported at startup.

        The global provider can be set only once, and a later start hook may still set it. The default therefore becomes
        global only in `resolve`.
        """
        with self._lock:
            if self.explicit is None and self._default is None and not _has_global_provider():
                self._default = _create_provider(service_name)
                atexit.register(self._flush_at_exit)

    def resolve(self) -> trace.TracerProvider:
        if self.explicit is not None:
            return self.explicit
        if self._default is not None and not _has_global_provider():
            with self._lock:
                if not _has_global_provider():
                    trace.set_tracer_provider(self._default)
        return trace.get_tracer_provider()

    def get_tracer(self) -> trace.Tracer:
        return _get_tracer(self.resolve())

    def flush(self) -> bool:
        """Export the buffered spans, and return False if the collector has not accepted them in time."""
        force_flush = getattr(self.explicit or trace.get_tracer_provider(), "force_flush", None)
        if force_flush is None:
            return True
        if self._flusher is not None and self._flusher.is_alive():
            return False
        # The SDK's batch processor ignores the timeout of `force_flush`.
        flusher = self._flusher = threading.Thread(target=force_flush, name="quorate-otel-flush", daemon=True)
        try:
            flusher.start()
        except RuntimeError:  # Python 3.12 cannot start threads in exit handlers.
            return bool(force_flush())
        flusher.join(FLUSH_TIMEOUT_S)
        if flusher.is_alive():
            log.warning("Some spans may be lost, because the export did not finish within %g s", FLUSH_TIMEOUT_S)
        return not flusher.is_alive()

    def _flush_at_exit(self) -> None:
        if trace.get_tracer_provider() is self._default:
            self.flush()


PROVIDER = ProviderSelector()


@functools.lru_cache(maxsize=1)
def _get_tracer(provider: trace.TracerProvider) -> trace.Tracer:
    return provider.get_tracer(SCOPE)


def _has_global_provider() -> bool:
    return not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)


def _create_provider(service_name: str) -> TracerProvider:
    resource = Resource.create()
    if service_name and str(resource.attributes[SERVICE_NAME]).startswith("unknown_service"):
        resource = resource.merge(Resource({SERVICE_NAME: service_name}))
    # The provider's own exit handler would wait for an unreachable collector.
    provider = TracerProvider(resource=resource, shutdown_on_exit=False)
    for name in (os.environ.get("OTEL_TRACES_EXPORTER") or "otlp").lower().split(","):
        if name.strip() not in ("", "none"):
            provider.add_span_processor(BatchSpanProcessor(_create_exporter(name.strip())))
    return provider


def _create_exporter(name: str) -> SpanExporter:
    variable = "OTEL_TRACES_EXPORTER"
    value = name
    if name == "otlp":
        variable = "OTEL_EXPORTER_OTLP_TRACES_PROTOCOL"
        if not os.environ.get(variable):
            variable = "OTEL_EXPORTER_OTLP_PROTOCOL"
        value = os.environ.get(variable, "").strip() or "http/protobuf"
        if value not in OTLP_EXPORTERS:
            raise ValueError(f"{variable}: got {value!r}, expected {' or '.join(OTLP_EXPORTERS)}")
        name = OTLP_EXPORTERS[value]
    for entry_point in entry_points(group="opentelemetry_traces_exporter", name=name):
        exporter: SpanExporter = entry_point.load()()
        return exporter
    package = f"opentelemetry-exporter-{name.replace('_', '-')}"
    raise ValueError(f"{variable}: no exporter is installed for {value!r}; correct the value or install {package}")
