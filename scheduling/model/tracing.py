"""The W3C `traceparent` that a task carries (https://www.w3.org/TR/trace-context/)."""

TRACEPARENT_PATTERN = r"(?!ff)[0-9a-f]{2}-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}"


def trace_id_of(traceparent: str) -> str:
    """Return the trace ID as 32 hexadecimal digits, or "" if `traceparent` is empty."""
    return traceparent[3:35]


def span_id_of(traceparent: str) -> str:
    """Return the span ID as 16 hexadecimal digits, or "" if `traceparent` is empty."""
    return traceparent[36:52]


def trace_log_fields(traceparent: str) -> dict[str, str]:
    """Return the fields that link a structured log event to a trace, if there is one."""
    return {"trace_id": trace_id_of(traceparent), "span_id": span_id_of(traceparent)} if traceparent else {}
