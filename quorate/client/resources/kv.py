"""Read and write the key-value store. Each write has its own idempotency key, so failover never applies it twice."""

from collections.abc import AsyncGenerator
from typing import Any

import msgspec

from quorate.api import kv as kv_api
from quorate.api.kv import IncrementRequest, KeyValueInfo
from quorate.client.core import AsyncResource
from quorate.client.protocol.filters import DEFAULT_NAMESPACE, Consistency
from quorate.client.protocol.messages import format_seconds
from quorate.conversion.durations import Duration, to_seconds
from quorate.conversion.plain import convert_named, to_plain


class AsyncKeyValues(AsyncResource):
    """The key-value store for small shared JSON values, available as `client.kv`."""

    async def get(
        self, key: str, *, namespace: str = DEFAULT_NAMESPACE, consistency: Consistency = "linearizable"
    ) -> KeyValueInfo:
        """Read a key from the key-value store.

        Args:
            key: Key of the entry.
            namespace: Namespace of the key.
            consistency: "linearizable", or "stale" to read one peer's local state without quorum.

        Returns:
            The value, its version and its metadata.

        Raises:
            NotFoundError: The key does not exist.
        """
        return await self._transport.call(kv_api.GET, key, query={"namespace": namespace, "consistency": consistency})

    async def put(
        self,
        key: str,
        value: Any,
        *,
        expect: int | None = None,
        ttl: Duration = 0,
        session: str = "",
        namespace: str = DEFAULT_NAMESPACE,
    ) -> int:
        """Store a value under a key.

        The `ttl` and `session` settings of an earlier write are not kept, so pass them every time.

        Args:
            key: Key of the entry.
            value: Any JSON value.
            expect: Version that the entry must have, 0 if it must not exist, or None to skip the check.
            ttl: Seconds after which the entry is deleted, or 0 to keep it.
            session: ID of a session whose end deletes the entry.
            namespace: Namespace of the key.

        Returns:
            The new version.

        Raises:
            ConflictError: The current version differs from `expect`.
        """
        query = {"namespace": namespace, "ttl": format_seconds(to_seconds(ttl)), "session": session or None}
        body = msgspec.json.encode(convert_named("value", to_plain, value))
        written = await self._transport.call(kv_api.PUT, key, body=body, query=query, headers=_precondition(expect))
        return written.version

    async def increment(self, key: str, delta: int = 1, *, namespace: str = DEFAULT_NAMESPACE) -> int:
        """Add to a counter atomically. A missing key counts as 0.

        Args:
            key: Key of the entry.
            delta: Amount to add. It may be negative.
            namespace: Namespace of the key.

        Returns:
            The new value.
        """
        body = IncrementRequest(delta)
        query = {"namespace": namespace}
        return (await self._transport.call(kv_api.INCREMENT, key, body=body, query=query)).value

    async def delete(self, key: str, *, expect: int | None = None, namespace: str = DEFAULT_NAMESPACE) -> None:
        """Delete an entry. Without `expect`, this succeeds even if the key does not exist.

        Args:
            key: Key of the entry.
            expect: Version that the entry must have, 0 if it must not exist, or None to skip the check.
            namespace: Namespace of the key.

        Raises:
            ConflictError: The current version differs from `expect`.
        """
        await self._transport.call(kv_api.DELETE, key, query={"namespace": namespace}, headers=_precondition(expect))

    def list(self, prefix: str = "", *, namespace: str = DEFAULT_NAMESPACE) -> AsyncGenerator[KeyValueInfo, None]:
        """List entries, fetching pages as needed.

        Args:
            prefix: Include only keys that start with this prefix.
            namespace: Namespace to list.

        Returns:
            An iterator over the entries, sorted by key.
        """
        query = {"namespace": namespace, "prefix": prefix}
        return self._transport.paginate(kv_api.LIST, lambda page: page.values, query)


def _precondition(expect: int | None) -> dict[str, str]:
    """Return the headers that make a write depend on the version of the key. 0 means that it must not exist."""
    if expect is None:
        return {}
    return {"If-Match": f'"{expect}"'} if expect else {"If-None-Match": "*"}
