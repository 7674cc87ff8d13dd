"""Send and receive frames between the peers of a cluster.

Invariants:
- Each pair of permanent peers uses one connection per direction. See `websocket.py` for temporary peers.
- Frames on a connection arrive once and in order, or the connection drops and both sides notice.
- A frame from an older connection is never delivered after a frame from a newer one.
"""

import asyncio
import functools
from collections.abc import Mapping

from quorate.consensus.protocol.ports import PeerId
from quorate.node.config import Address
from quorate.node.transport.listener import PeerListener
from quorate.node.transport.outbound import OutboundLink
from quorate.node.transport.settings import TransportCallbacks, TransportSettings
from quorate.node.transport.websocket import WebSocketLinks

DRAIN_TIMEOUT_S = 0.5


class Transport:
    """The TCP implementation of `ports.Network`. Create and use it on a single running event loop."""

    def __init__(self, settings: TransportSettings, callbacks: TransportCallbacks) -> None:
        self._settings = settings
        self._create_link = functools.partial(OutboundLink, settings, callbacks)
        self._links = {peer: self._create_link(peer, [address]) for peer, address in settings.addresses.items()}
        self.listener = PeerListener(settings, callbacks, self._links)
        self.worker_links = WebSocketLinks(settings, callbacks)
        """The connections that temporary peers have opened on the HTTP port."""
        self._running: dict[PeerId, asyncio.Task[None]] = {}
        self._started = False

    async def start(self) -> None:
        """Start listening and connecting. Raises OSError if the port is unavailable."""
        if (address := self._settings.listen) is not None:
            await self.listener.acceptor.listen(address.host, address.port, "raft")
        self._started = True
        for link in self._links.values():
            self._dial(link)

    async def close(self) -> None:
        """Briefly drain queued frames, then close all connections. No callback runs afterwards."""
        self.listener.close()
        self._started = False
        for task in self._running.values():
            task.cancel()
        await asyncio.gather(*self._running.values(), return_exceptions=True)
        await asyncio.gather(*(link.stop(DRAIN_TIMEOUT_S) for link in self._links.values()))

    def send(self, to: PeerId, frame: bytes) -> bool:
        """Queue a frame. Return False if the peer is unknown or disconnected, or its queue is full."""
        link = self._links.get(to)
        if link is None:
            return self.worker_links.send(to, frame)
        return link.connection is not None and link.connection.send(frame)

    def set_peers(self, peers: Mapping[PeerId, str]) -> None:
        """Maintain connections to exactly these peers, given with their last known addresses."""
        for peer in self._links.keys() - peers.keys():
            self._links.pop(peer).close()
        for peer in self.listener.established.keys() - peers.keys():
            self.listener.established[peer].close()
        self.worker_links.keep_only(peers)
        for peer, last_known in sorted(peers.items()):
            addresses = list(filter(None, dict.fromkeys([self._settings.addresses.get(peer), _parse(last_known)])))
            if peer in self._links:
                self._links[peer].update_addresses(addresses)
            elif addresses:
                self._links[peer] = self._create_link(peer, addresses)
                self._dial(self._links[peer])

    def _dial(self, link: OutboundLink) -> None:
        if self._started:
            run = link.run(self._running.get(link.peer))
            self._running[link.peer] = asyncio.create_task(run, name=f"dial {link.peer}")

    def log_rejected_frame(self, peer: PeerId, reason: str) -> None:
        """Log a frame that the peer logic rejected, with the same rate limit as rejected connections."""
        self.listener.record_rejection(peer, "invalid_message", reason)

    @property
    def rejection_reason(self) -> str:
        """The reason that other peers gave for rejecting this peer.

        It is "" if no peer has rejected this one, or if at least one outbound connection is established.
        """
        if any(link.connection for link in self._links.values()):
            return ""
        return next((link.rejection_reason for link in self._links.values() if link.rejection_reason), "")


def _parse(text: str) -> Address | None:
    """Parse an advertised `host:port`. Return None for one that would make connecting raise anything but `OSError`."""
    try:
        address = Address.parse(text)
        is_valid = address.host.encode("idna") and address.host.isprintable() and 0 < address.port < 65_536
    except ValueError:
        return None
    return address if is_valid else None
