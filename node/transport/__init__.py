"""The TCP transport between peers, which implements `ports.Network` with asyncio."""

from quorate.node.transport.network import LinkState, Transport
from quorate.node.transport.settings import Address, PeerTls, TransportCallbacks, TransportSettings

__all__ = ["Address", "LinkState", "PeerTls", "Transport", "TransportCallbacks", "TransportSettings"]
