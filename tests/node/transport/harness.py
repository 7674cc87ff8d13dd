"""Helpers that run transports on loopback."""

import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.protocol.messages import Hello
from quorate.node.transport import PeerTls, Transport, TransportCallbacks, TransportSettings


class TransportHarness:
    """A transport that records received frames and connection events."""

    def __init__(self, peer: str, ports: dict[str, int], tls: PeerTls | None = None, hello_s: float = 0.5) -> None:
        self.id = peer
        self.hello = Hello(1, "shop", "", peer, f"disk-{peer}", 1, {}, 0)
        self.reject_with: str | None = None
        self.frames: list[tuple[str, bytes]] = []
        self.lineages: dict[str, Lineage] = {}
        self.events: list[str] = []
        self.callbacks = TransportCallbacks(
            hello=lambda: self.hello,
            on_hello=lambda hello, _: self.reject_with if hello.peer in ports else f"{hello.peer} is not a member",
            on_rejected=lambda peer, rejection, _: self.lineages.update({peer: rejection.lineage}),
            on_frames=lambda peer, frames: self.frames.extend((peer, frame) for frame in frames),
            on_connected=lambda peer: self.events.append(f"+{peer}"),
            on_disconnected=lambda peer: self.events.append(f"-{peer}"),
        )
        addresses = {other: ("127.0.0.1", port) for other, port in ports.items()}
        settings = TransportSettings(
            me=peer, listen=addresses[peer], handshake_timeout_s=hello_s, connect_timeout_s=0.5, ack_timeout_s=1.0
        )
        self.transport = Transport(settings, addresses, self.callbacks, tls, random.Random(1).random)

    def sends_to(self, peer: str) -> bool:
        return (link := self.transport._links.get(peer)) is not None and link.is_up

    def receives_from(self, peer: str) -> bool:
        return peer in self.transport._listener.connected()


@asynccontextmanager
async def running(*members: TransportHarness) -> AsyncIterator[None]:
    async with AsyncExitStack() as stack:
        for member in members:
            await member.transport.start()
            stack.push_async_callback(member.transport.close)
        yield
