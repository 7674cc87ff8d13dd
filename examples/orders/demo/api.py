"""A minimal HTTP client with failover, which shows how to use Quorate without its Python client.

Any request that was not definitely rejected is retried on the next peer with the same idempotency keys.
"""

import asyncio
import json
from collections.abc import AsyncIterator
from typing import Any, Self

import aiohttp

from examples.orders.demo.cluster_file import DemoPeer

RETRY_DELAY_S = 0.1
REQUEST_TIMEOUT_S = 10.0
# How long a peer may wait for a leader before the client tries the next peer.
BATCH_TIMEOUT_S = 4.0
GIVE_UP_AFTER_S = 60.0
PAGE = 1_000


class DemoError(Exception):
    """The demo cannot continue. The message is shown to the user."""


def _is_retryable(status: int) -> bool:
    """Return whether the status means a timeout, overload, a missing quorum or an unknown outcome."""
    return status in (408, 429) or status >= 500


class ClusterApi:
    """An HTTP client for all peers of the demo cluster."""

    def __init__(self, members: tuple[DemoPeer, ...]) -> None:
        self.base = {member.id: f"http://{member.http}" for member in members}
        self._session = aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=REQUEST_TIMEOUT_S))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._session.close()

    async def submit(self, tasks: list[dict[str, Any]], first: str) -> list[str]:
        """Submit tasks as NDJSON and return their IDs in order. `first` is the peer to try first.

        Raises:
            DemoError: A task was rejected, or no peer accepted the batch in time.
        """
        body = b"".join(json.dumps(task, separators=(",", ":")).encode() + b"\n" for task in tasks)
        headers = {"Content-Type": "application/x-ndjson", "Quorate-Timeout": f"{BATCH_TIMEOUT_S:g}"}
        async for peer in self._round_robin(first):
            try:
                async with self._session.post(f"{self.base[peer]}/v1/tasks", data=body, headers=headers) as response:
                    text = await response.text()
                    lines = [json.loads(line) for line in text.splitlines() if line] if response.status == 200 else []
            except (aiohttp.ClientError, TimeoutError, json.JSONDecodeError):
                continue
            if _is_retryable(response.status):
                continue
            if response.status != 200:
                raise DemoError(f"peer {peer} rejected a batch: {response.status} {text[:500]}")
            for line in lines:
                if line["status"] not in (200, 201) and not _is_retryable(line["status"]):
                    raise DemoError(f"peer {peer} rejected a task: {line}")
            if len(lines) == len(tasks) and all(line["status"] in (200, 201) for line in lines):
                return [str(line["id"]) for line in lines]
        raise DemoError(f"no peer accepted a batch of {len(tasks)} tasks within {GIVE_UP_AFTER_S:g} s")

    async def submit_group(self, group: dict[str, Any], first: str) -> str:
        """Submit a task group and return the group's ID. `first` is the peer to try first."""
        data = await self.request("POST", "/v1/groups", group, first, timeout_s=BATCH_TIMEOUT_S)
        return str(data["id"])

    async def request(
        self, method: str, path: str, body: dict[str, Any] | None, first: str, timeout_s: float = REQUEST_TIMEOUT_S
    ) -> dict[str, Any]:
        """Send an idempotent request, trying each peer in turn.

        Raises:
            DemoError: The request was rejected, or no peer responded in time.
        """
        headers = {"Quorate-Timeout": f"{timeout_s:g}"}
        async for peer in self._round_robin(first):
            try:
                async with self._session.request(
                    method, f"{self.base[peer]}{path}", json=body, headers=headers
                ) as response:
                    text = await response.text()
            except (aiohttp.ClientError, TimeoutError):
                continue
            if _is_retryable(response.status):
                continue
            if response.status >= 400:
                raise DemoError(f"peer {peer} rejected {method} {path}: {response.status} {text[:500]}")
            data: dict[str, Any] = json.loads(text) if text else {}
            return data
        raise DemoError(f"no peer answered {method} {path} within {GIVE_UP_AFTER_S:g} s")

    async def breaker(self, peer: str, handler: str) -> str:
        """Return the state of a handler's circuit breaker, or "" if the peer does not respond."""
        try:
            data = await self._get(peer, "/v1/breakers", 1.0, {"consistency": "stale"})
        except (aiohttp.ClientError, TimeoutError):
            return ""
        states = {item["name"]: str(item["state"]) for item in data["breakers"] if item["kind"] == "handler"}
        return states.get(handler, "closed")

    async def write_once(self, peer: str, key: str, timeout_s: float) -> bool:
        """Submit a no-op task to test whether the cluster accepts writes, and return whether it did so in time."""
        body = {"handler": "builtin.noop", "key": key, "labels": {"probe": "yes"}}
        headers = {"Quorate-Timeout": f"{timeout_s:g}"}
        timeout = aiohttp.ClientTimeout(total=timeout_s)
        try:
            async with self._session.post(
                f"{self.base[peer]}/v1/tasks", json=body, headers=headers, timeout=timeout
            ) as response:
                return response.status in (200, 201)
        except (aiohttp.ClientError, TimeoutError):
            return False

    async def ready(self, peer: str) -> bool:
        try:
            async with self._session.get(
                f"{self.base[peer]}/readyz", timeout=aiohttp.ClientTimeout(total=1.0)
            ) as response:
                return response.status == 200
        except (aiohttp.ClientError, TimeoutError):
            return False

    async def leader(self) -> str:
        """Return the leader of the highest term that any peer reports."""
        async for _ in self._round_robin(next(iter(self.base))):
            data = await asyncio.gather(*(self._leader_seen_by(peer) for peer in self.base))
            known = [(term, leader) for term, leader in data if leader in self.base]
            if known:
                return max(known)[1]
        raise DemoError(f"no leader within {GIVE_UP_AFTER_S:g} s")

    async def _leader_seen_by(self, peer: str) -> tuple[int, str]:
        """Return the peer's term and leader. The leader is empty if it is unknown or the peer does not respond."""
        try:
            data = await self._get(peer, "/v1/cluster", timeout_s=1.0)
        except (aiohttp.ClientError, TimeoutError):
            return 0, ""
        return data["term"], data["leader"] or ""

    async def tasks(self, peer: str, handler: str) -> AsyncIterator[dict[str, Any]]:
        """Yield all tasks of a handler, including finished ones."""
        async for task in self._pages(peer, "/v1/tasks", "tasks", {"handler": handler}):
            yield task

    async def groups(self, peer: str) -> AsyncIterator[dict[str, Any]]:
        """Yield all task groups that the peer still stores."""
        async for group in self._pages(peer, "/v1/groups", "groups", {}):
            yield group

    async def _pages(self, peer: str, path: str, field: str, query: dict[str, str]) -> AsyncIterator[dict[str, Any]]:
        cursor = ""
        while True:
            params = query | {"limit": str(PAGE)} | ({"cursor": cursor} if cursor else {})
            page = await self._get(peer, path, REQUEST_TIMEOUT_S, params)
            for item in page[field]:
                yield item
            cursor = page.get("cursor") or ""
            if not cursor:
                return

    async def _get(self, peer: str, path: str, timeout_s: float, query: dict[str, str] | None = None) -> dict[str, Any]:
        timeout = aiohttp.ClientTimeout(total=timeout_s)
        async with self._session.get(f"{self.base[peer]}{path}", params=query or {}, timeout=timeout) as response:
            response.raise_for_status()
            data: dict[str, Any] = await response.json()
            return data

    async def _round_robin(self, first: str) -> AsyncIterator[str]:
        """Yield peer IDs in rotation for up to `GIVE_UP_AFTER_S` seconds."""
        names = list(self.base)
        start = names.index(first)
        deadline = asyncio.get_running_loop().time() + GIVE_UP_AFTER_S
        attempt = 0
        while asyncio.get_running_loop().time() < deadline:
            yield names[(start + attempt) % len(names)]
            attempt += 1
            await asyncio.sleep(RETRY_DELAY_S)
