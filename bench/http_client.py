"""JSON over one kept connection: the least a client can cost."""

import http.client
from collections.abc import Mapping
from typing import Any

import msgspec


class JsonClient:
    def __init__(self, port: int) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)

    def request(self, method: str, path: str, body: object, headers: Mapping[str, str] | None = None) -> dict[str, Any]:
        """Raises OSError, and RuntimeError for a refusal."""
        sent = {"Content-Type": "application/json", **(headers or {})}
        self._connection.request(method, path, msgspec.json.encode(body), sent)
        answer = self._connection.getresponse()
        told = answer.read()
        if answer.status >= 300:
            raise RuntimeError(f"{method} {path}: {answer.status} {told[:300]!r}")
        return dict(msgspec.json.decode(told)) if told else {}
