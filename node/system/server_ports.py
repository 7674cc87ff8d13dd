"""Let all workers listen on a port that the application opens while it starts, such as a port for metrics.

Only the first worker could start otherwise, because each runs the start hooks, and without forks also the imports.

Invariant: only servers of `socketserver` are affected, which include those of `http.server` and `prometheus_client`.
Applications bind plain sockets to elect one of their processes, and rely on the error in the others.
"""

import contextlib
import logging
import os
import socket
import socketserver
from collections.abc import Iterator

PARTIAL_METRICS = (
    "All workers share port %d, so a scrape shows the metrics of only one of them. "
    "Use the multiprocess mode of prometheus_client; see `quorate docs reference/workers`."
)

log = logging.getLogger("quorate.worker")


@contextlib.contextmanager
def share_server_ports() -> Iterator[None]:
    """Set `SO_REUSEPORT` for the servers that are bound to a fixed TCP port in this block."""
    bind = socketserver.TCPServer.server_bind

    def bind_shared(server: socketserver.TCPServer) -> None:
        is_tcp = server.socket_type == socket.SOCK_STREAM and isinstance(server.server_address, tuple)
        if is_tcp and (port := server.server_address[1]):
            server.allow_reuse_port = True
            is_for_metrics = type(server).__module__.startswith("prometheus_client")
            if is_for_metrics and "PROMETHEUS_MULTIPROC_DIR" not in os.environ:
                log.warning(PARTIAL_METRICS, port)
        bind(server)

    socketserver.TCPServer.server_bind = bind_shared  # type: ignore[assignment, method-assign]
    try:
        yield
    finally:
        socketserver.TCPServer.server_bind = bind  # type: ignore[method-assign]
