"""The TCP transport between peers, which implements `ports.Network` with asyncio."""

from quorate.node.transport.network import Transport
from quorate.node.transport.settings import Address, PeerTls, TransportCallbacks, TransportSettings

__all__ = ["Address", "PeerTls", "Transport", "TransportCallbacks", "TransportSettings"]
