"""Listen on a port or a Unix socket, and hand the accepted sockets over to the event loop.

Invariants:
- Once a transport owns the socket, only that transport closes it. Closing the socket directly would free its descriptor
  while the event loop still tracks it, and the next connection to get the same number would never work.
- A process that the application forks retains neither the listening sockets nor the accepted ones.
"""

import asyncio
import errno
import os
import socket
import ssl
import weakref
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from quorate.connections import unix
from quorate.platforms import register_at_fork

UNIX_CLIENT = "unix"
"""The remote address of every connection to a Unix socket."""
SOCKET_MODE = 0o660
BACKLOG = 1024
PAUSE_S = 0.2
"""Seconds to stop accepting after the system runs out of file descriptors or memory."""

_open_sockets = weakref.WeakSet[socket.socket]()


def _close_in_child() -> None:
    """Close inherited sockets, which would keep the next peer from its ports and leave clients without a response."""
    for inherited in list(_open_sockets):
        if (descriptor := inherited.detach()) >= 0:  # `close` would do nothing while uvloop refers to the socket.
            with suppress(OSError):
                os.close(descriptor)


register_at_fork(after_in_child=_close_in_child)


class Acceptor:
    """Accepts connections on all addresses of a host name, or on a Unix socket.

    Args:
        batch_size: Connections to accept per event-loop iteration, so that a flood cannot starve other work.
        on_accept: Receives each non-blocking socket and its remote address.
        on_failure: Receives a listening socket that cannot accept, and returns whether to pause it.
        may_accept: Returns whether a listening socket may accept again, given the number that it just accepted.
    """

    def __init__(
        self,
        batch_size: int,
        on_accept: Callable[[socket.socket, str], None],
        on_failure: Callable[[socket.socket, OSError], bool],
        may_accept: Callable[[socket.socket, int], bool] = lambda _listening, _accepted: True,
    ) -> None:
        self._batch_size = batch_size
        self._on_accept = on_accept
        self._on_failure = on_failure
        self._may_accept = may_accept
        self._loop = asyncio.get_running_loop()
        self._sockets: list[socket.socket] = []
        self._socket_file: tuple[Path, os.stat_result] | None = None

    async def listen(self, host: str, port: int, setting: str) -> int:
        """Start listening and return the bound port. Raise an `OSError` that names the address and its setting."""
        found = await self._loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        failures: list[OSError] = []
        for family, _, _, _, address in dict.fromkeys(found):
            try:
                listening = socket.create_server((address[0], port, *address[2:]), family=family, backlog=BACKLOG)
            except OSError as error:  # A host may lack one of the addresses, such as that of IPv6.
                failures.append(error)
                continue
            port = listening.getsockname()[1]
            self._add(listening)
        in_use = [failure for failure in failures if failure.errno == errno.EADDRINUSE]
        if in_use or not self._sockets:
            self.close()
            code = (in_use or failures)[0].errno or 0
            fix = f"stop the other process or choose a different `{setting}` port" if in_use else f"check `{setting}`"
            raise OSError(code, f"cannot listen on {host}:{port}: {os.strerror(code)}; {fix}")
        return port

    def listen_on_socket(self, path: Path, *, is_locked: bool) -> None:
        """Start listening on a Unix socket, or raise an `OSError` that names it.

        Args:
            path: The socket. One that a killed process has left behind is replaced.
            is_locked: Whether this process has locked the socket's directory, so that no other peer can be using it.
        """
        with ExitStack() as on_failure:
            listening = on_failure.enter_context(socket.socket(socket.AF_UNIX))
            try:
                if (path.is_symlink() or path.is_socket()) and (is_locked or _is_abandoned(path)):
                    path.unlink()
                with unix.shorten(str(path)) as address:
                    listening.bind(address)
                path.chmod(SOCKET_MODE)  # Nobody can connect before `listen`.
                listening.listen(BACKLOG)
                self._socket_file = path, path.lstat()
            except OSError as error:
                reason = error.strerror or error
                raise OSError(error.errno, f"cannot listen on {path}: {reason}; choose another `socket`") from error
            on_failure.pop_all()
        self._add(listening)

    def _add(self, listening: socket.socket) -> None:
        _open_sockets.add(listening)
        listening.setblocking(False)
        self._sockets.append(listening)
        self._resume(listening)

    def close(self) -> None:
        if self._socket_file is not None:
            (path, bound) = self._socket_file
            self._socket_file = None
            with suppress(OSError):
                if os.path.samestat(path.lstat(), bound):  # If ours was deleted, the path may be another peer's by now.
                    path.unlink()
        while self._sockets:
            listening = self._sockets.pop()
            self._loop.remove_reader(listening)
            listening.close()

    def _accept(self, listening: socket.socket) -> None:
        for accepted in range(self._batch_size):
            if not self._may_accept(listening, accepted):
                return
            try:
                connected, address = listening.accept()
            except (BlockingIOError, InterruptedError, ConnectionError):
                return
            except OSError as error:
                if self._on_failure(listening, error):  # The loop would otherwise spin while the cause persists.
                    self._loop.remove_reader(listening)
                    self._loop.call_later(PAUSE_S, self._resume, listening)
                return
            _open_sockets.add(connected)
            connected.setblocking(False)
            self._on_accept(connected, str(address[0]) if isinstance(address, tuple) else UNIX_CLIENT)

    def _resume(self, listening: socket.socket) -> None:
        if listening in self._sockets:
            self._loop.add_reader(listening, self._accept, listening)


def _is_abandoned(path: Path) -> bool:
    try:
        unix.connect(str(path)).close()
    except (ConnectionRefusedError, FileNotFoundError):
        return True
    return False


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
