"""Unix sockets as endpoints, which have the form `unix:/absolute/path`.

Invariant: the path of a socket's directory may be longer than the kernel's limit for the address of a socket.
"""

import os
import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

SCHEME = "unix:"
SOCKET_NAME = "quorate.sock"
"""The name of a peer's socket in its data directory."""
MAX_ADDRESS_BYTES = 103
"""The longest path that `bind` and `connect` accept on macOS. Linux accepts 107 bytes."""
_DESCRIPTORS = "/proc/self/fd"


def format_endpoint(path: str | os.PathLike[str]) -> str:
    return SCHEME + os.path.abspath(path)


def locate_peer(data_directory: str | os.PathLike[str]) -> str:
    """Return the endpoint of the peer that uses a data directory."""
    return format_endpoint(os.path.join(data_directory, SOCKET_NAME))


def find_socket_path(endpoint: str) -> str:
    """Return the path in an endpoint, or "" if the endpoint is not a Unix socket."""
    return endpoint.removeprefix(SCHEME) if endpoint.startswith(SCHEME) else ""


def connect(path: str) -> socket.socket:
    """Return a non-blocking socket that is connected to `path`, or raise `OSError`.

    A local connection succeeds or fails at once. If the server's backlog is full, it fails.
    """
    connected = socket.socket(socket.AF_UNIX)
    try:
        connected.setblocking(False)
        with shorten(path) as address:
            connected.connect(address)
    except BaseException:
        connected.close()
        raise
    return connected


@contextmanager
def shorten(path: str) -> Iterator[str]:
    """Yield a path to the same file that is short enough for the address of a socket."""
    directory, name = os.path.split(path)
    if len(os.fsencode(path)) <= MAX_ADDRESS_BYTES:
        yield path
    elif hasattr(os, "O_PATH") and os.path.isdir(_DESCRIPTORS):
        descriptor = os.open(directory, os.O_PATH)
        try:
            yield f"{_DESCRIPTORS}/{descriptor}/{name}"
        finally:
            os.close(descriptor)
    else:
        with tempfile.TemporaryDirectory() as scratch:
            os.symlink(directory, f"{scratch}/d")
            yield f"{scratch}/d/{name}"
