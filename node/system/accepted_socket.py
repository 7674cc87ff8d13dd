"""Hand an accepted socket over to the event loop.

Invariant: once a transport owns the socket, only that transport closes it. Closing the socket directly would free its
descriptor while the event loop still tracks it, and the next connection to get the same number would never work.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable


class AcceptedSocket:
    """A connected socket whose setup may be cancelled at any point."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock
        self._has_transport = False

    async def connect(
        self,
        protocol_factory: Callable[[], asyncio.BaseProtocol],
        tls: ssl.SSLContext | None = None,
        handshake_timeout_s: float | None = None,
        shutdown_timeout_s: float | None = None,
    ) -> None:
        """Create a transport and perform the TLS handshake, if any. Raises OSError if the handshake fails."""

        def create_protocol() -> asyncio.BaseProtocol:
            protocol = protocol_factory()
            self._has_transport = True  # The event loop creates the transport next, without yielding.
            return protocol

        await asyncio.get_running_loop().connect_accepted_socket(
            create_protocol,
            self._socket,
            ssl=tls,
            ssl_handshake_timeout=handshake_timeout_s if tls else None,
            ssl_shutdown_timeout=shutdown_timeout_s if tls else None,
        )

    def close_if_unused(self) -> None:
        """Close the socket if its setup ended before a transport was created."""
        if not self._has_transport:
            self._socket.close()
