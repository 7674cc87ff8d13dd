"""The TCP transport between peers, which implements `ports.Network` with asyncio."""
