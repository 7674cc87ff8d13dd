"""Socket options for peer connections."""

import socket

_PROBES = 3


def configure_keepalive(sock: socket.socket, timeout_s: float) -> None:
    """Make the kernel close a connection whose remote side acknowledges nothing for `timeout_s`.

    TCP_USER_TIMEOUT (RFC 5482) covers unacknowledged data on Linux, and keepalive probes cover idle connections.
    """
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    interval_s = max(1, round(timeout_s / (_PROBES + 1)))
    options = {
        "TCP_KEEPIDLE": interval_s,
        "TCP_KEEPALIVE": interval_s,  # The name of TCP_KEEPIDLE on macOS.
        "TCP_KEEPINTVL": interval_s,
        "TCP_KEEPCNT": _PROBES,
        "TCP_USER_TIMEOUT": round(timeout_s * 1000),
    }
    for name, value in options.items():
        if hasattr(socket, name):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
