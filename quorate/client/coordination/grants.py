"""Grants: the objects that represent a held lock, leadership or membership.

`lost` and `trusted_until` use only the local clock, so they are correct even during a network partition or just after
the process was frozen.

A grant belongs to the process that acquired it. In a forked child it is `lost`, and releasing it has no effect.
"""

import asyncio
from collections.abc import Mapping
from contextlib import nullcontext, suppress
from typing import Any, Self

from quorate.api import locks as locks_api
from quorate.client.runner import BlockingRunner
from quorate.client.sessions.acquisition import Acquisition
from quorate.errors import LeaseLostError


class GrantBase:
    """The properties of a held lock, leadership or membership that the blocking and async clients share."""

    def __init__(self, acquisition: Acquisition) -> None:
        self._acquisition = acquisition

    @property
    def fence(self) -> int:
        """The fencing token, which is greater than that of every earlier holder.

        Pass it to the protected resource (see `quorate.guards`). If several locks were acquired together, this is the
        token of the lock whose name sorts first.
        """
        return next(iter(self._acquisition.fences.values()))

    @property
    def fences(self) -> Mapping[str, int]:
        """The fencing token of each lock, by name."""
        return dict(self._acquisition.fences)

    @property
    def trusted_until(self) -> float:
        """The time until which the lock is certain to be held, in CLOCK_BOOTTIME seconds.

        Each session renewal extends it. It is 0 once the lock has been released or its loss is confirmed. After
        an operator has forced a release, it is the time by which the holder must have stopped.
        """
        acquisition = self._acquisition
        # A lock that an operator has revoked has ended, but the cluster keeps it for this holder until `held_until`.
        is_gone = acquisition.has_ended and not acquisition.is_revoked_unreleased
        return 0.0 if is_gone else min(acquisition.session.trusted_until, acquisition.held_until)

    @property
    def lost(self) -> bool:
        """Whether another process may hold the lock by now. If so, stop using the protected resource."""
        return not self._acquisition.is_trusted

    @property
    def has_ended(self) -> bool:
        """Whether the lock was released, or the cluster has confirmed that this client lost it or must release it."""
        return self._acquisition.has_ended or self._acquisition.session.is_inherited

    def __repr__(self) -> str:
        return f"<{self._acquisition.spec}, fence {self.fence}>"


class AsyncGrant(GrantBase):
    """A held lock. It lasts until it is released, its `with` block ends or the client's session ends."""

    async def release(self) -> None:
        """Release the lock. Further calls do nothing.

        Raises:
            LeaseLostError: The lock was lost earlier, so another process may have held it in the meantime.
        """
        if self._acquisition.was_released or self._acquisition.session.is_inherited:
            return
        await self._acquisition.release()
        if self._acquisition.was_lost:
            raise LeaseLostError(f"{self!r} was lost before it was released; another process may have acquired it")

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        with suppress(LeaseLostError) if kind else nullcontext():  # The block's own error takes precedence.
            await asyncio.shield(self.release())  # Complete the release even if this task is cancelled.


class AsyncLeadership(AsyncGrant):
    """The leadership of an election, or a membership in a group. Its holder can publish a value to other clients."""

    async def proclaim(self, value: Any) -> None:
        """Replace the value, such as an address, that this leader or member publishes to other clients.

        Args:
            value: Any JSON value up to 4 KiB.

        Raises:
            ConflictError: The leadership or membership has ended.
            LeaseLostError: This process is a forked child of the one that acquired the leadership or membership.
        """
        session = self._acquisition.session
        spec = self._acquisition.spec
        if session.is_inherited:
            raise LeaseLostError(f"{self!r} belongs to the parent of this process; acquire it again after a fork")
        body = {"session": session.id, "owner": self._acquisition.owner, "fence": self.fence, "value": value}
        await session.transport.call(locks_api.PROCLAIM, spec.names[0], body=body, query=spec.query)


class Grant(GrantBase):
    """A held lock. It lasts until it is released, its `with` block ends or the client's session ends."""

    def __init__(self, acquisition: Acquisition, runner: BlockingRunner) -> None:
        super().__init__(acquisition)
        self._runner = runner

    def release(self) -> None:
        """Release the lock. Further calls do nothing.

        Raises:
            LeaseLostError: The lock was lost earlier, so another process may have held it in the meantime.
        """
        # In a forked child, the lock belongs to the parent. `AsyncGrant.release` checks that too, but the child may
        # already have closed the client that would run it.
        if not self._acquisition.session.is_inherited:
            self._runner.run(lambda _: AsyncGrant(self._acquisition).release())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        with suppress(LeaseLostError) if kind else nullcontext():  # The block's own error takes precedence.
            self.release()


class Leadership(Grant):
    """The leadership of an election, or a membership in a group. Its holder can publish a value to other clients."""

    def proclaim(self, value: Any) -> None:
        """Replace the value, such as an address, that this leader or member publishes to other clients.

        Args:
            value: Any JSON value up to 4 KiB.

        Raises:
            ConflictError: The leadership or membership has ended.
            LeaseLostError: This process is a forked child of the one that acquired the leadership or membership.
        """
        self._runner.run(lambda _: AsyncLeadership(self._acquisition).proclaim(value))
