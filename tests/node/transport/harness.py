"""Helpers that run transports on loopback."""

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager

from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.revocations import Certificate
from quorate.node.config import Address
from quorate.node.security.tls import ReloadableTls
from quorate.node.transport.handshake import HandshakeRejection
from quorate.node.transport.network import Transport
from quorate.node.transport.settings import TransportSettings


class TransportHarness:
    """A transport that records received frames and connection events."""

    def __init__(
        self, peer: str, ports: dict[str, int], tls: ReloadableTls | None = None, hello_s: float = 0.5
    ) -> None:
        self.id = peer
        self.handshake = Hello(1, "shop", "", peer, f"disk-{peer}", 1, {}, 0)
        self.reject_with: str | None = None
        self.frames: list[tuple[str, bytes]] = []
        self.lineages: dict[str, Lineage] = {}
        self.events: list[str] = []
        self._members = set(ports)
        addresses = {other: Address("127.0.0.1", port) for other, port in ports.items()}
        self.settings = TransportSettings(
            addresses.pop(peer), addresses, tls, handshake_timeout_s=hello_s, connect_timeout_s=0.5, ack_timeout_s=1.0
        )
        self.transport = Transport(self.settings, self)
        self.rejections = self.transport.listener.rejections

    def hello(self) -> Hello:
        return self.handshake

    def on_hello(self, hello: Hello, certificate: Certificate | None) -> str | None:
        return self.reject_with if hello.peer in self._members else f"{hello.peer} is not a member"

    def on_rejected(self, peer: str, rejection: HandshakeRejection, certificate: Certificate | None) -> None:
        self.lineages[peer] = rejection.lineage

    def on_frames(self, peer: str, frames: Sequence[bytes]) -> None:
        self.frames.extend((peer, frame) for frame in frames)

    def on_connected(self, peer: str) -> None:
        self.events.append(f"+{peer}")

    def on_disconnected(self, peer: str) -> None:
        self.events.append(f"-{peer}")

    def sends_to(self, peer: str) -> bool:
        return (link := self.transport._links.get(peer)) is not None and link.connection is not None

    def receives_from(self, peer: str) -> bool:
        return peer in self.transport.listener.established


@asynccontextmanager
async def running(*members: TransportHarness) -> AsyncIterator[None]:
    async with AsyncExitStack() as stack:
        for member in members:
            await member.transport.start()
            stack.push_async_callback(member.transport.close)
        yield
