"""Socket options for peer connections."""

import socket

_PROBES = 3


def configure_keepalive(sock: socket.socket, timeout_s: float) -> None:
    """Make the kernel close a connection whose remote side acknowledges nothing for `timeout_s`.

    TCP_USER_TIMEOUT (RFC 5482) covers unacknowledged data, and keepalive probes cover idle connections.
    """
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    interval_s = max(1, round(timeout_s / (_PROBES + 1)))
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, interval_s)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, interval_s)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, _PROBES)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, round(timeout_s * 1000))
