"""Send and receive frames between the peers of a cluster.

Invariants:
- Each pair of peers uses one connection per direction.
- Frames on a connection arrive once and in order, or the connection drops and both sides notice.
- A frame from an older connection is never delivered after a frame from a newer one.
"""

import asyncio
import functools
from collections import Counter
from collections.abc import Callable, Coroutine, Mapping

from quorate.consensus.protocol.ports import PeerId
from quorate.node.transport.listener import PeerListener
from quorate.node.transport.outbound import OutboundLink
from quorate.node.transport.rejections import RejectionLog
from quorate.node.transport.settings import Address, PeerTls, TransportCallbacks, TransportSettings

DRAIN_TIMEOUT_S = 0.5


class Transport:
    """The TCP implementation of `ports.Network`. Create and use it on a single running event loop.

    `addresses` come from the cluster file. They are tried before the addresses that peers advertise, so the file can
    route traffic through a proxy. `random` returns values in [0, 1) for reconnect jitter.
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
        """Start listening and connecting. Raises OSError if the port is unavailable."""
        self.port = await self._listener.open()
        self._started = True
        for peer, link in self._links.items():
            self._running[peer] = asyncio.create_task(link.run(), name=f"dial {peer}")

    async def close(self) -> None:
        """Briefly drain queued frames, then close all connections. No callback runs afterwards."""
        self._listener.close()
        self._started = False
        for task in self._running.values():
            task.cancel()
        await asyncio.gather(*self._running.values(), return_exceptions=True)
        await asyncio.gather(*(link.stop(DRAIN_TIMEOUT_S) for link in self._links.values()))

    def send(self, to: PeerId, frame: bytes) -> bool:
        """Queue a frame. Return False if the peer is unknown or disconnected, or its queue is full."""
        link = self._links.get(to)
        return link is not None and link.send(frame)

    def set_peers(self, peers: Mapping[PeerId, str]) -> None:
        """Maintain connections to exactly these peers, given with their last known addresses."""
        for peer in self._links.keys() - peers.keys():
            self._links.pop(peer).close()
        for peer in set(self._listener.connected()) - peers.keys():
            self._listener.disconnect(peer)
        for peer, last_known in sorted(peers.items()):
            addresses = self._addresses(peer, last_known)
            if peer in self._links:
                self._links[peer].update_addresses(addresses)
            elif addresses:
                self._dial(peer, addresses)

    def _addresses(self, peer: PeerId, last_known: str) -> list[Address]:
        advertised = [] if (address := _parse_address(last_known)) is None else [address]
        return list(dict.fromkeys([*([self._configured[peer]] if peer in self._configured else []), *advertised]))

    def _dial(self, peer: PeerId, addresses: list[Address]) -> None:
        link = self._links[peer] = self._create_link(peer, addresses)
        if self._started:
            previous = self._running.get(peer)
            self._running[peer] = asyncio.create_task(_run_after(previous, link.run()), name=f"dial {peer}")

    def log_rejected_frame(self, peer: PeerId, reason: str) -> None:
        """Log a frame that the peer logic rejected, with the same rate limit as rejected connections."""
        self._rejections.record(asyncio.get_running_loop().time(), peer, "invalid_message", reason)

    @property
    def rejections(self) -> Counter[str]:
        """The number of rejected inbound connections and frames, by reason."""
        return self._rejections.counts

    @property
    def rejection_reason(self) -> str:
        """The reason that other peers gave for rejecting this peer.

        It is "" if no peer has rejected this one, or if at least one outbound connection is established.
        """
        if any(link.is_up for link in self._links.values()):
            return ""
        return next((link.rejection_reason for link in self._links.values() if link.rejection_reason), "")

    def _is_peer_address(self, address: str) -> bool:
        return any(link.remote_ip == address for link in self._links.values())

    def _on_inbound_connection(self, peer: PeerId) -> None:
        if peer in self._links:
            self._links[peer].skip_backoff()


def _parse_address(text: str) -> Address | None:
    """Parse an advertised `host:port`. Return None for one that would make connecting raise anything but `OSError`."""
    host, _, port = text.rpartition(":")
    host = host.strip("[]")
    try:
        host.encode("idna")
        is_valid = host.isprintable() and 0 < int(port) < 65_536
    except ValueError:
        return None
    return (host, int(port)) if host and is_valid else None


async def _run_after(previous: asyncio.Task[None] | None, run: Coroutine[None, None, None]) -> None:
    """Start a new link to a peer after the old link has ended, so that callbacks see the disconnect first."""
    if previous is not None:
        await asyncio.wait([previous])
    await run
