"""An OTLP/HTTP receiver that decodes the spans that it is sent."""

import threading
from collections.abc import Iterable
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.common.v1.common_pb2 import KeyValue
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status

from tests.polling import eventually


@dataclass(frozen=True)
class ReceivedSpan:
    proto: Span
    service: str

    @property
    def attributes(self) -> dict[str, Any]:
        return decode_attributes(self.proto.attributes)

    @property
    def failed(self) -> bool:
        return self.proto.status.code == Status.STATUS_CODE_ERROR


def decode_attributes(attributes: Iterable[KeyValue]) -> dict[str, Any]:
    return {each.key: getattr(each.value, each.value.WhichOneof("value") or "string_value") for each in attributes}


class Receiver:
    def __init__(self) -> None:
        spans: list[ReceivedSpan] = []

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                request = ExportTraceServiceRequest.FromString(self.rfile.read(int(self.headers["Content-Length"])))
                for group in request.resource_spans:
                    service = decode_attributes(group.resource.attributes)["service.name"]
                    spans.extend([ReceivedSpan(span, service) for scope in group.scope_spans for span in scope.spans])
                self.send_response(200)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_arguments: Any) -> None:
                """Keep the output of tests short."""

        self.spans = spans
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()

    def find(self, trace_id: str, name: str = "") -> list[ReceivedSpan]:
        """Return the spans of a trace, or those with one name, in the order in which they started."""
        found = [each for each in self.spans[:] if each.proto.trace_id.hex() == trace_id]
        return sorted(
            [each for each in found if name in ("", each.proto.name)], key=lambda each: each.proto.start_time_unix_nano
        )

    def paths(self, trace_id: str) -> list[str]:
        """Describe each span of a trace by the names of its ancestors and its own, such as `request > send h`."""
        spans = {each.proto.span_id: each.proto for each in self.find(trace_id)}

        def path_of(span: Span) -> str:
            if not span.parent_span_id:
                return span.name
            parent = spans.get(span.parent_span_id)
            return f"{'?' if parent is None else path_of(parent)} > {span.name}"

        return sorted(map(path_of, spans.values()))

    def wait_for(self, trace_id: str, paths: Iterable[str]) -> None:
        """Wait until a trace consists of exactly these spans."""
        expected = sorted(paths)

        def is_complete() -> bool:
            assert self.paths(trace_id) == expected, self.paths(trace_id)
            return True

        eventually(is_complete, 30, f"the spans {expected}")
