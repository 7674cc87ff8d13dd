"""What a program has in hand while it holds something.

Law: `lost` and `trusted_until` are answered by the program's own clock, without asking anybody: also right after it was
frozen, or cut off.
"""

from collections.abc import Callable, Coroutine, Mapping
from typing import Any

import msgspec

from quorate.client.coordination.acquisition import Acquisition
from quorate.client.coordination.specs import path_of
from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.errors import LeaseLostError

Run = Callable[[Callable[[], Coroutine[Any, Any, Any]]], Any]
"""Blocks until it is done, in the client's loop."""


class GrantBase:
    """What both clients tell of it."""

    def __init__(self, request: Acquisition) -> None:
        self._acquisition = request

    @property
    def fence(self) -> int:
        """Greater than that of every earlier grant: hand it to the resource, which refuses whoever comes with a smaller
        one. Of several names that of the first."""
        return next(iter(self._acquisition.fences.values()))

    @property
    def fences(self) -> Mapping[str, int]:
        """By name."""
        return dict(self._acquisition.fences)

    @property
    def trusted_until(self) -> float:
        """By CLOCK_BOOTTIME, in seconds: nobody else can have it before. Moves on with every renewal; 0 when it has
        ended."""
        return (
            0.0
            if self._acquisition.has_ended
            else min(self._acquisition.session.trusted_until, self._acquisition.held_until)
        )

    @property
    def lost(self) -> bool:
        """Whether another may have it by now. Stop what you do under it."""
        return not self._acquisition.is_trusted

    @property
    def has_ended(self) -> bool:
        """It was let go, or the cluster has said that it is gone for good."""
        return self._acquisition.has_ended

    def __repr__(self) -> str:
        wanted = self._acquisition.spec
        return f"<{wanted.kind} {', '.join(map(repr, wanted.names))}, fence {self.fence}>"


class Grant(GrantBase):
    """Held until it is released, or lost with the client's session."""

    def __init__(self, request: Acquisition, run: Run) -> None:
        super().__init__(request)
        self._run = run

    def release(self) -> None:
        """Raises Lost if another may have had it before now. Released again, nothing happens."""
        if not self._run(lambda: released(self._acquisition)):
            raise lost(self)


class Leadership(Grant):
    """An election won."""

    def proclaim(self, value: Any) -> None:
        """Say something else with it, for everybody who looks. Raises Conflict if it is held no more."""
        self._run(lambda: proclaim(self._acquisition, value))


class AsyncGrant(GrantBase):
    """As `Grant`; what blocks there is awaited here."""

    async def release(self) -> None:
        """Raises Lost if another may have had it before now. Released again, nothing happens."""
        if not await released(self._acquisition):
            raise lost(self)


class AsyncLeadership(AsyncGrant):
    """An election won."""

    async def proclaim(self, value: Any) -> None:
        """Say something else with it, for everybody who looks. Raises Conflict if it is held no more."""
        await proclaim(self._acquisition, value)


async def released(request: Acquisition) -> bool:
    """False: another may have had it before now."""
    return request.was_released or await request.release()


def lost(grant: GrantBase) -> LeaseLostError:
    return LeaseLostError(f"{grant!r} was lost before it was released: another may have had it meanwhile")


async def proclaim(request: Acquisition, value: Any) -> None:
    wanted = request.spec
    body = {"session": request.session.id, "owner": request.owner, "fence": next(iter(request.fences.values()))}
    path = path_of(wanted.kind, wanted.names[0], "proclaim")
    encoded = msgspec.json.encode({**body, "value": value})
    await request.session.transport.send(
        ClientRequest("POST", path, Effect.SAFE, query={"namespace": wanted.namespace}, body=encoded)
    )
