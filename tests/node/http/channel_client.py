"""A minimal client of the channel, which uses none of the product's client code."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import aiohttp

from tests.node.http.conftest import Site


@dataclass
class RawChannel:
    socket: aiohttp.ClientWebSocketResponse

    async def request(self, method: str, target: str, body: object = None, **fields: object) -> Any:
        content = {} if body is None else {"body": body}
        return await self.send(json.dumps({"method": method, "target": target, **content, **fields}))

    async def send(self, message: str | bytes) -> Any:
        """Send a message and return its response. Pushed results that arrive first are skipped."""
        await (self.socket.send_str(message) if isinstance(message, str) else self.socket.send_bytes(message))
        while (received := await self.socket.receive_json())["type"] != "response":
            pass
        return received

    async def is_closed(self) -> bool:
        """Wait for the next message, and return whether the channel has ended instead."""
        return (await self.socket.receive()).type is not aiohttp.WSMsgType.TEXT


async def open_channel(site: Site, headers: Mapping[str, str]) -> RawChannel:
    timeout = aiohttp.ClientWSTimeout(ws_close=0.1)  # A peer reads no close frame while a request is in progress.
    return RawChannel(await site.http.ws_connect("/v1/channel", headers=headers, timeout=timeout))
