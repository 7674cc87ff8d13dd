"""Outgoing connections. For HTTP, `blocking` uses urllib3 and `aio` uses aiohttp. Both send a request at most once."""

CONNECT_S = 2.0
"""Timeout for one connection attempt, including the TLS handshake."""
IDLE_CONNECTION_S = 30.0
"""Seconds after which an idle connection is no longer reused.

This is shorter than the server's idle timeout, so that no request is sent on a connection that the server is closing.
"""


class UnreachableError(OSError):
    """No connection could be opened, so the request was not sent."""
