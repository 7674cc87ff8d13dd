"""The socket through which `quorate cluster reload --pid` reloads a peer on the same host, and learns the outcome.

SIGHUP cannot report a failure, and a service manager has no credentials for the HTTP API. The socket is in the
abstract namespace of Linux, and is named after the peer's process ID. Connecting requests a reload. The peer answers
with `RELOADED` or the problem, and closes the connection.

Invariant: only the users who could send SIGHUP are served, which are root and the peer's own user.
"""

import asyncio
import os
import socket
import struct
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress

RELOADED = "reloaded"
_CREDENTIALS = struct.Struct("iII")


def is_supported() -> bool:
    return hasattr(socket, "SO_PEERCRED")


async def serve_reloads(reload: Callable[[], Awaitable[str]]) -> asyncio.Server:
    """Listen for requests. `reload` returns the problem, or "" after a success. Raises OSError."""

    async def answer(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            _, user = _identify(writer.get_extra_info("socket"))
            is_allowed = user in (0, os.geteuid())
            problem = await reload() if is_allowed else "only root and the peer's own user may use --pid"
            if not writer.is_closing():
                writer.write((problem or RELOADED).encode(errors="replace"))

    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(_address_of(os.getpid()))
        return await asyncio.start_unix_server(answer, sock=listener.dup())


def request_reload(pid: int) -> str:
    """Reload the peer that has this process ID. Return the problem, or "" after a success. Raises OSError."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(_address_of(pid))
        if _identify(connection)[0] != pid:  # Any process can take a name in the abstract namespace.
            raise ConnectionRefusedError("another process has taken the peer's socket")
        with connection.makefile(encoding="utf-8", errors="replace") as stream:
            answer = stream.read()
    return "" if answer == RELOADED else answer or "the peer has exited"


def _address_of(pid: int) -> str:
    return f"\0quorate/reload/{pid}"


def _identify(connection: socket.socket) -> tuple[int, int]:
    """Return the process ID and the user ID of the other end."""
    pid, user, _ = _CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return pid, user
