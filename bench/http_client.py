"""A minimal JSON client that uses one keep-alive connection."""

import http.client
from collections.abc import Mapping
from typing import Any

import msgspec


class JsonClient:
    def __init__(self, port: int) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
        self.response_headers = http.client.HTTPMessage()
        """The headers of the latest response."""

    def request(self, method: str, path: str, body: object, headers: Mapping[str, str] | None = None) -> dict[str, Any]:
        """Send a request and decode the response. Raises OSError, or RuntimeError on an error status."""
        all_headers = {"Content-Type": "application/json", **(headers or {})}
        self._connection.request(method, path, msgspec.json.encode(body), all_headers)
        response = self._connection.getresponse()
        content = response.read()
        self.response_headers = response.headers
        if response.status >= 300:
            raise RuntimeError(f"{method} {path}: {response.status} {content[:300]!r}")
        return dict(msgspec.json.decode(content)) if content else {}

    def close(self) -> None:
        self._connection.close()
