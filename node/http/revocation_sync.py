"""Delays authenticated requests after a start until the peer has the cluster's current revocations.

Invariants:
- A peer that has not been a member before serves no authenticated request until it has caught up with a leader.
- A restarted member waits for at most `WAIT_S`. Without a quorum, it then relies on the revocations in its own log.
"""

import asyncio
from contextlib import suppress
from typing import Final

from quorate.node.admission.errors import ProblemError
from quorate.node.http.gateway import PeerGateway

WAIT_S: Final = 3.0
RETRY_INTERVAL_S: Final = 0.05


class RevocationSync:
    def __init__(self, gateway: PeerGateway) -> None:
        self._gateway = gateway
        self._finished = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self.is_pending = False
        self.is_new_peer = False

    def start(self, *, is_new_peer: bool) -> None:
        self.is_pending = True
        self.is_new_peer = is_new_peer
        self._task = asyncio.create_task(self._catch_up(None if is_new_peer else WAIT_S), name="revocation sync")

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def wait(self) -> None:
        """Wait until credentials can be checked, or raise `ProblemError` (503)."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._finished.wait(), WAIT_S)
        if self.is_pending:
            detail = (
                "this peer cannot check credentials until it has joined the cluster and fetched the revocation list; "
                "see /readyz?verbose, retry shortly or use another peer"
            )
            raise ProblemError(503, "no_quorum", detail, retry_after_s=1)

    async def _catch_up(self, timeout_s: float | None) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._read_until_successful()
        self.is_pending = False
        self._finished.set()

    async def _read_until_successful(self) -> None:
        while True:
            with suppress(ProblemError):
                await self._gateway.read_index(WAIT_S)
                return
            await asyncio.sleep(RETRY_INTERVAL_S)
