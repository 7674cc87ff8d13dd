"""Frames between the peers of one cluster.

Law: one connection per direction and pair. What is sent on one arrives in order, each frame once, or the connection
drops and both shells are told; what a peer sent on an older connection is never delivered after something from a
newer one.
"""

import asyncio
import functools
from collections import Counter
from collections.abc import Callable, Coroutine, Mapping

import msgspec

from quorate.consensus.protocol.ports import PeerId
from quorate.node.transport.listener import PeerListener
from quorate.node.transport.outbound import OutboundLink
from quorate.node.transport.rejections import RejectionLog
from quorate.node.transport.settings import Address, PeerTls, TransportCallbacks, TransportSettings

DRAIN_TIMEOUT_S = 0.5


class LinkState(msgspec.Struct, frozen=True):
    """How it stands with one other peer."""

    peer: PeerId
    outbound_up: bool
    inbound_up: bool
    queued_bytes: int
    sent_frames: int
    sent_bytes: int
    dropped_frames: int
    received_frames: int
    received_bytes: int


class Transport:
    """`ports.Network` over TCP. To be made and used on one running loop.

    addresses: of the peers of the cluster file, by id; this peer's own entry is ignored. They come before what others
    say of themselves, so that a file may lead through a proxy. random: in [0, 1), for the jitter of reconnects.
    """

    def __init__(
        self,
        settings: TransportSettings,
        addresses: Mapping[PeerId, Address],
        callbacks: TransportCallbacks,
        tls: PeerTls | None,
        random: Callable[[], float],
    ) -> None:
        self._configured = {peer: address for peer, address in addresses.items() if peer != settings.me}
        self._rejections = RejectionLog()
        self._create_link = functools.partial(OutboundLink, settings, callbacks, tls=tls, random=random)
        self._links = {peer: self._create_link(peer, [address]) for peer, address in self._configured.items()}
        self._listener = PeerListener(
            settings, callbacks, tls, self._rejections, self._is_peer_address, self._on_inbound_connection
        )
        self._running: dict[PeerId, asyncio.Task[None]] = {}
        self._started = False
        self.port = settings.listen[1]

    async def start(self) -> None:
        """Listen and begin to dial. Raises OSError, in words for the user, when the port cannot be had."""
        self.port = await self._listener.open()
        self._started = True
        for peer, outgoing in self._links.items():
            self._running[peer] = asyncio.create_task(outgoing.run(), name=f"dial {peer}")

    async def close(self) -> None:
        """Send what waits, briefly, and close everything. No callback comes afterwards."""
        self._listener.close()
        self._started = False
        for task in self._running.values():
            task.cancel()
        await asyncio.gather(*self._running.values(), return_exceptions=True)
        await asyncio.gather(*(outgoing.stop(DRAIN_TIMEOUT_S) for outgoing in self._links.values()))

    def send(self, to: PeerId, frame: bytes) -> bool:
        """As `ports.Network.send`; False also for an unknown peer."""
        outgoing = self._links.get(to)
        return outgoing is not None and outgoing.send(frame)

    def set_peers(self, peers: Mapping[PeerId, str]) -> None:
        """As `ports.Network.keep_to`."""
        for peer in self._links.keys() - peers.keys():
            self._links.pop(peer).close()
            self._listener.disconnect(peer)
        for peer, last_known in sorted(peers.items()):
            addresses = self._addresses(peer, last_known)
            if peer in self._links:
                self._links[peer].update_addresses(addresses)
            elif addresses:
                self._dial(peer, addresses)

    def _addresses(self, peer: PeerId, last_known: str) -> list[Address]:
        host, _, port = last_known.rpartition(":")
        said = [(host.strip("[]"), int(port))] if host and port.isdecimal() else []
        return list(dict.fromkeys([*([self._configured[peer]] if peer in self._configured else []), *said]))

    def _dial(self, peer: PeerId, addresses: list[Address]) -> None:
        outgoing = self._links[peer] = self._create_link(peer, addresses)
        if self._started:
            before = self._running.get(peer)
            self._running[peer] = asyncio.create_task(_run_after(before, outgoing.run()), name=f"dial {peer}")

    @property
    def rejections(self) -> Counter[str]:
        """Connections turned away so far, by reason."""
        return self._rejections.counts

    @property
    def rejection_reason(self) -> str:
        """What the others say while none of them talks to this peer; "": they say nothing, or one of them does."""
        if any(outgoing.is_up for outgoing in self._links.values()):
            return ""
        return next((outgoing.rejection_reason for outgoing in self._links.values() if outgoing.rejection_reason), "")

    def links(self) -> list[LinkState]:
        hears = self._listener.connected()
        return [
            LinkState(
                peer=peer,
                outbound_up=out.is_up,
                inbound_up=peer in hears,
                queued_bytes=out.queued_bytes,
                sent_frames=out.sent_frames,
                sent_bytes=out.sent_bytes,
                dropped_frames=out.dropped_frames,
                received_frames=self._listener.received_frames[peer],
                received_bytes=self._listener.received_bytes[peer],
            )
            for peer, out in self._links.items()
        ]

    def _is_peer_address(self, address: str) -> bool:
        return any(out.remote_ip == address for out in self._links.values())

    def _on_inbound_connection(self, peer: PeerId) -> None:
        if peer in self._links:
            self._links[peer].skip_backoff()


async def _run_after(before: asyncio.Task[None] | None, run: Coroutine[None, None, None]) -> None:
    """The last connection to it has been seen to its end, so that nobody hears of the new one before."""
    if before is not None:
        await asyncio.wait([before])
    await run
