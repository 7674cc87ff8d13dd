"""`AsyncClient.barrier`, `AsyncClient.latch`.

Law: as in `barriers`, with the asyncio task as the party; what blocks there is awaited here.
"""

import asyncio
import secrets
from types import TracebackType
from typing import Literal

from quorate.client.coordination import arrivals
from quorate.client.coordination.arrivals import BarrierSpec, GatheringInfo, Participation, RoundInfo
from quorate.client.coordination.specs import task_owner
from quorate.client.core import ClientCore


class AsyncBarrierBase:
    """What barriers and latches have in common."""

    def __init__(self, talk: ClientCore, gate: BarrierSpec) -> None:
        self._talk = talk
        self._gate = gate

    async def info(self) -> GatheringInfo:
        """Who is there now."""
        return await arrivals.look(self._talk.transport, self._gate)

    async def release(self, outcome: Literal["passed", "broken"] = "passed", reason: str = "") -> None:
        """As `Barrier.release`."""
        await arrivals.release(self._talk.transport, self._gate, outcome, reason)

    def __repr__(self) -> str:
        return f"<{self._gate.kind} {self._gate.name!r}>"


class AsyncBarrier(AsyncBarrierBase):
    """May be used by many tasks, and again and again."""

    def __init__(self, talk: ClientCore, gate: BarrierSpec, party: str, timeout: float) -> None:
        super().__init__(talk, gate)
        self._party = party
        self._timeout_s = timeout
        self._of = secrets.token_hex(4)
        self._inside: dict[str, Participation] = {}

    async def wait(self, timeout: float | None = None) -> RoundInfo:  # noqa: ASYNC109  # of all parties together
        """Until all parties are there. As `Barrier.wait`."""
        told, attendance = await self._arrive(timeout)
        attendance.go()
        return told

    async def leave(self, timeout: float | None = None) -> RoundInfo:  # noqa: ASYNC109
        """Of a barrier with two doors: until all who entered together are ready to leave."""
        return await arrivals.leave(self._talk.transport, self._gate, self._name(), self._patience(timeout))

    async def __aenter__(self) -> RoundInfo:
        told, self._inside[self._name()] = await self._arrive(None)
        return told

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """The others do not wait for one that has failed."""
        party = self._name()
        try:
            if error is None:
                await self.leave()
            else:
                await asyncio.shield(arrivals.go_without_waiting(self._talk.transport, self._gate, party))
        finally:
            self._inside.pop(party).go()

    async def _arrive(self, timeout: float | None) -> tuple[RoundInfo, Participation]:  # noqa: ASYNC109
        return await arrivals.arrive(self._talk, self._gate, self._name(), self._patience(timeout))

    def _name(self) -> str:
        return self._party or f"{task_owner()} {self._of}"

    def _patience(self, timeout: float | None) -> float:
        return self._timeout_s if timeout is None else timeout


class AsyncLatch(AsyncBarrierBase):
    """Opens when it has been counted down, and stays open."""

    async def count_down(self, party: str = "") -> RoundInfo:
        """One less to wait for. A `party` counts once, however often it says so."""
        return await arrivals.count_down(self._talk.transport, self._gate, party)

    async def wait(self, timeout: float | None = None) -> bool:  # noqa: ASYNC109  # as `Latch.wait`
        """Whether it has opened within `timeout` seconds; None: as long as it takes."""
        return await arrivals.wait_for_latch(self._talk.transport, self._gate, timeout)
