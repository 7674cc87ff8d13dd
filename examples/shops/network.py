"""A wide-area network (WAN) on one host, which can be cut and healed.

Every peer listens on 127.0.0.1, which stands for its site's local network. It advertises its HTTP port on 127.0.0.2,
where a TCP proxy listens. Shards contact each other only at advertised HTTP addresses, so all traffic between sites
passes through the proxies. Raft traffic and local clients stay within a site and use 127.0.0.1.
"""

import asyncio
import contextlib
import threading
from collections.abc import Iterable
from typing import Self

LAN_HOST, WAN_HOST = "127.0.0.1", "127.0.0.2"


class Wan:
    """Forwards each of `ports` from `WAN_HOST` to `LAN_HOST`, in a background thread."""

    def __init__(self, ports: Iterable[int]) -> None:
        self._ports = list(ports)
        self._is_up = asyncio.Event()
        self._is_closed = asyncio.Event()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self._thread.start()
        self.heal()
        return self

    def __exit__(self, *_error: object) -> None:
        self._loop.call_soon_threadsafe(self._is_closed.set)
        self._thread.join()

    def cut(self) -> None:
        """Stop passing data in both directions. As with a broken cable, neither side receives an error."""
        self._loop.call_soon_threadsafe(self._is_up.clear)

    def heal(self) -> None:
        """Pass data again, including the requests that were stuck in the network."""
        self._loop.call_soon_threadsafe(self._is_up.set)

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._serve())

    async def _serve(self) -> None:
        servers = [await asyncio.start_server(self._connect, WAN_HOST, port) for port in self._ports]
        await self._is_closed.wait()
        for server in servers:
            server.close()

    async def _connect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            await self._is_up.wait()
            peer_reader, peer_writer = await asyncio.open_connection(LAN_HOST, writer.get_extra_info("sockname")[1])
            await asyncio.gather(self._copy(reader, peer_writer), self._copy(peer_reader, writer))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(65_536):
                await self._is_up.wait()
                writer.write(data)
                await writer.drain()
