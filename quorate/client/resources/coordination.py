"""List the coordination primitives that are in use."""

from collections.abc import AsyncGenerator

from quorate.api import barriers as barriers_api
from quorate.api import locks as locks_api
from quorate.api.barriers import BarrierInfo, VoteInfo
from quorate.api.locks import PrimitiveInfo
from quorate.client.core import AsyncResource
from quorate.client.protocol.filters import DEFAULT_NAMESPACE
from quorate.scheduling.model.limits import PrimitiveKind


class AsyncCoordination(AsyncResource):
    """Lists of the locks, barriers and votes that are in use, available as `client.coordination`."""

    def locks(
        self, prefix: str = "", *, kind: PrimitiveKind = "lock", namespace: str = DEFAULT_NAMESPACE
    ) -> AsyncGenerator[PrimitiveInfo, None]:
        """List the locks, or other lock-like primitives, that are in use.

        Args:
            prefix: Include only names that start with this prefix.
            kind: "lock", "semaphore", "election", "membership" or "ring".
            namespace: Namespace to list.

        Returns:
            An iterator over the primitives, sorted by name.
        """
        query = {"namespace": namespace, "prefix": prefix, "kind": kind}
        return self._transport.paginate(locks_api.LIST, lambda page: page.items, query)

    def barriers(self, prefix: str = "", *, namespace: str = DEFAULT_NAMESPACE) -> AsyncGenerator[BarrierInfo, None]:
        """List the barriers that are in use.

        Args:
            prefix: Include only names that start with this prefix.
            namespace: Namespace to list.

        Returns:
            An iterator over the barriers, sorted by name.
        """
        query = {"namespace": namespace, "prefix": prefix}
        return self._transport.paginate(barriers_api.LIST, lambda page: page.items, query)

    def votes(self, prefix: str = "", *, namespace: str = DEFAULT_NAMESPACE) -> AsyncGenerator[VoteInfo, None]:
        """List the open and recently decided votes (provisional).

        Args:
            prefix: Include only names that start with this prefix.
            namespace: Namespace to list.

        Returns:
            An iterator over the votes, sorted by name.
        """
        query = {"namespace": namespace, "prefix": prefix}
        return self._transport.paginate(barriers_api.LIST_VOTES, lambda page: page.items, query)
