"""OpenTelemetry tracing for submissions, queueing, attempts and outbox deliveries.

List `quorate.contrib.otel` under `modules` in the cluster file, and call `instrument()` in applications that submit
tasks. See `quorate docs guide/tracing`.
"""

try:
    from quorate.contrib.otel.instrumentation import discover, instrument, uninstrument
except ModuleNotFoundError as error:
    if not (error.name or "").startswith("opentelemetry"):
        raise
    raise ImportError("tracing needs the OpenTelemetry SDK; install it with: pip install 'quorate[otel]'") from error

__all__ = ["discover", "instrument", "uninstrument"]

__quorate_discover__ = discover
