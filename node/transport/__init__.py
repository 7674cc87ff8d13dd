"""Asyncio TCP between peers: `Transport` is `ports.Network`."""

from quorate.node.transport.network import LinkState, Transport
from quorate.node.transport.settings import Address, PeerTls, TransportCallbacks, TransportSettings

__all__ = ["Address", "TransportCallbacks", "LinkState", "PeerTls", "Transport", "TransportSettings"]
