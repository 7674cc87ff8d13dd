"""Measure the traffic between peers without relying on Quorate's own counters.

All sizes are TCP payload bytes in both directions. They do not include TCP and IP headers.
"""

import asyncio
import os
import socket
import struct
import threading
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from bench.cluster import BenchCluster
from quorate.api.shards import GROUP_HEADER

BEHIND_PROXIES = "127.0.0.2"
"""The `bind` address of a cluster whose advertised addresses belong to `counting_proxies`."""
CLIENT = "client"
UNKNOWN = "unknown"
GROUP_CHECK = "group check"
"""Stands for the source of the periodic request with which a leader checks that its group still serves its shard."""
READ_BYTES = 1 << 16

# See sock_diag(7), linux/inet_diag.h and `struct tcp_info` in linux/tcp.h.
_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_DUMP_REQUEST = 0x301
_NLMSG_DONE = 3
_INET_DIAG_INFO = 2
_ESTABLISHED = 1 << 1
_HEADER = struct.Struct("=IHH8x")
_REQUEST = struct.Struct("=BBBxI48x")
_PORTS = struct.Struct("!4xHH")
_INODE = struct.Struct("=68xI")
_ATTRIBUTE = struct.Struct("=HH")
_BYTES_ACKED_AND_RECEIVED = struct.Struct("=120xQQ")


class TcpSocket(NamedTuple):
    local_port: int
    remote_port: int
    inode: int
    transferred_bytes: int


def list_tcp_sockets() -> Iterator[TcpSocket]:
    """Yield the kernel's statistics of each established IPv4 TCP socket, which `ss --info` also shows."""
    request = _REQUEST.pack(socket.AF_INET, socket.IPPROTO_TCP, 1 << (_INET_DIAG_INFO - 1), _ESTABLISHED)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(_HEADER.pack(_HEADER.size + len(request), _SOCK_DIAG_BY_FAMILY, _DUMP_REQUEST) + request)
        messages = b""
        while True:
            messages = messages or kernel.recv(READ_BYTES)
            length, kind, _ = _HEADER.unpack_from(messages)
            if kind == _NLMSG_DONE:
                return
            if kind != _SOCK_DIAG_BY_FAMILY:
                raise OSError("cannot read TCP socket statistics: the kernel needs CONFIG_INET_DIAG")
            yield _parse_socket(messages[_HEADER.size : length])
            messages = messages[length:]


def _parse_socket(message: bytes) -> TcpSocket:
    offset = _INODE.size
    while (attribute := _ATTRIBUTE.unpack_from(message, offset))[1] != _INET_DIAG_INFO:
        offset += (attribute[0] + 3) & ~3
    local_port, remote_port = _PORTS.unpack_from(message)
    transferred_bytes = sum(_BYTES_ACKED_AND_RECEIVED.unpack_from(message, offset + _ATTRIBUTE.size))
    return TcpSocket(local_port, remote_port, _INODE.unpack_from(message)[0], transferred_bytes)


def bytes_by_connection(ports: Collection[int]) -> Counter[int]:
    """Return the bytes transferred on each open connection to the listening ports, by the inode of its socket.

    This does not slow the peers down, but it misses connections that have closed.
    """
    return Counter({end.inode: end.transferred_bytes for end in list_tcp_sockets() if end.local_port in ports})


class Route(NamedTuple):
    """The shards at the two ends of a connection. The source can also be CLIENT, GROUP_CHECK or UNKNOWN."""

    source: str
    destination: str

    @property
    def crosses_shards(self) -> bool:
        """Whether other traffic than a group check links two shards. This is assumed if the source is unknown."""
        return self.source not in (CLIENT, GROUP_CHECK, self.destination)


class CountingProxies:
    """TCP proxies on every advertised address of a sharded cluster, which count connections and bytes by route.

    A proxy finds the source of a connection by looking up the process that owns its socket. Peers and clients can
    therefore share one set of addresses, and short-lived connections are counted too.
    """

    def __init__(self, cluster: BenchCluster) -> None:
        self._cluster = cluster
        self._lock = threading.Lock()
        self._connections: Counter[Route] = Counter()
        self._bytes: Counter[Route] = Counter()

    def take_counts(self) -> tuple[Counter[Route], Counter[Route]]:
        """Return the new connections and the transferred bytes since the previous call."""
        with self._lock:
            counts = self._connections, self._bytes
            self._connections, self._bytes = Counter(), Counter()
        return counts

    async def listen(self) -> list[asyncio.Server]:
        return [
            await asyncio.start_server(partial(self._relay, shard, port), "127.0.0.1", port)
            for name, shard in self._cluster.shards.items()
            for port in (self._cluster.ports[name], self._cluster.raft_ports[name])
        ]

    async def _relay(self, shard: str, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # Before Python 3.12, asyncio logs an error if the handler of a connection ends by cancellation.
        with suppress(OSError, asyncio.CancelledError), closing(writer):
            route = Route(self._find_source(writer.get_extra_info("peername")[1], port), shard)
            with self._lock:
                self._connections[route] += 1
            peer_reader, peer_writer = await asyncio.open_connection(BEHIND_PROXIES, port)
            await asyncio.gather(self._copy(route, reader, peer_writer), self._copy(route, peer_reader, writer))

    async def _copy(self, route: Route, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError), closing(writer):
            while data := await reader.read(READ_BYTES):
                # The checks share their connections with forwarded requests, so only the header tells them apart.
                is_group_check = GROUP_HEADER.encode() in data
                with self._lock:
                    self._bytes[route._replace(source=GROUP_CHECK) if is_group_check else route] += len(data)
                writer.write(data)
                await writer.drain()

    def _find_source(self, source_port: int, port: int) -> str:
        inodes = {end.inode for end in list_tcp_sockets() if (end.local_port, end.remote_port) == (source_port, port)}
        if _owns_socket(os.getpid(), inodes):
            return CLIENT
        for name in list(self._cluster.processes):
            peer = self._cluster.processes[name].pid
            if _owns_socket(peer, inodes):
                return self._cluster.shards[name]
        return UNKNOWN


def _owns_socket(process: int, inodes: Collection[int]) -> bool:
    for descriptor in Path(f"/proc/{process}/fd").glob("*"):
        with suppress(OSError):  # The descriptor has just been closed.
            if descriptor.stat().st_ino in inodes and descriptor.is_socket():
                return True
    return False


@contextmanager
def counting_proxies(cluster: BenchCluster) -> Iterator[CountingProxies]:
    """Run the proxies in a background thread. Enter this context before the cluster, which must bind BEHIND_PROXIES."""
    proxies = CountingProxies(cluster)
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        servers, loop = runner.run(proxies.listen()), runner.get_loop()
        thread = threading.Thread(target=loop.run_forever, name="proxies", daemon=True)
        thread.start()
        try:
            yield proxies
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            for server in servers:
                server.close()
