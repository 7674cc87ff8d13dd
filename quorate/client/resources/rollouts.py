"""Manage canary rollouts of handler versions, strategies, policies and feature flags."""

from collections.abc import Sequence
from typing import Any, Literal, TypedDict, Unpack

from quorate.api import rollouts as rollouts_api
from quorate.api.rollouts import RolloutDecisionRequest, RolloutInfo
from quorate.client.core import AsyncResource
from quorate.conversion.durations import Duration, convert_durations


class AutoRollback(TypedDict, total=False):
    """The thresholds for rolling back a canary rollout automatically.

    The rollback happens when the new version reaches both `percent` and `failures`, and also fails more often than the
    old version.

    Attributes:
        percent: Minimum percentage of failed attempts. Defaults to 20.
        failures: Minimum number of failed attempts. Defaults to 5.
        window: Length of the sliding window, in seconds. Defaults to 600.
    """

    percent: int
    failures: int
    window: Duration


class RolloutFields(TypedDict, total=False):
    """The settings of a rollout.

    Attributes:
        kind: What is being rolled out. Defaults to "handler".
        old: The variant being replaced. Defaults to the one in use.
        percent: Percentage of tasks that get the new variant. Defaults to 5.
        namespaces: Namespaces to include. Defaults to all.
        peers: Peers to include. Defaults to all.
        auto_rollback: Thresholds for automatic rollback, which is off by default.
    """

    kind: Literal["handler", "strategy", "policy", "flag"]
    old: str
    percent: float
    namespaces: Sequence[str]
    peers: Sequence[str]
    auto_rollback: AutoRollback


class AsyncRollouts(AsyncResource):
    """Canary rollouts, available as `client.rollouts`."""

    async def start(self, name: str, new: str | None = None, **fields: Unpack[RolloutFields]) -> RolloutInfo:
        """Start a canary rollout of the version `new`, or replace the settings if that version is already rolling out.

        Args:
            name: Rollout name. For a handler rollout, this is the handler's name.
            new: The new handler version, strategy or policy. Omit it for a flag.
            **fields: See `RolloutFields`.

        Returns:
            The rollout.
        """
        body: dict[str, Any] = {"new": new, **fields}
        if rollback := fields.get("auto_rollback"):
            body["auto_rollback"] = convert_durations(rollback)
        return await self._transport.call(rollouts_api.PUT, name, body=body)

    async def promote(self, name: str, reason: str = "") -> RolloutInfo:
        """Complete a rollout by switching all tasks to the new version.

        Args:
            name: Rollout name.
            reason: Explanation to record in the rollout's history.

        Returns:
            The updated rollout.

        Raises:
            NotFoundError: The rollout does not exist.
        """
        return await self._transport.call(rollouts_api.PROMOTE, name, body=RolloutDecisionRequest(reason))

    async def rollback(self, name: str, reason: str = "") -> RolloutInfo:
        """Roll back a rollout, so that every task uses the old version from its next attempt on.

        Args:
            name: Rollout name.
            reason: Explanation to record in the rollout's history.

        Returns:
            The updated rollout.

        Raises:
            NotFoundError: The rollout does not exist.
        """
        return await self._transport.call(rollouts_api.ROLL_BACK, name, body=RolloutDecisionRequest(reason))

    async def get(self, name: str) -> RolloutInfo:
        """Get a rollout.

        Args:
            name: Rollout name.

        Returns:
            The rollout, with statistics for both variants.

        Raises:
            NotFoundError: The rollout does not exist.
        """
        return await self._transport.call(rollouts_api.GET, name)

    async def delete(self, name: str) -> None:
        """Delete a rollout, so that each peer uses its own default version of the handler, plugin or flag.

        Args:
            name: Rollout name.
        """
        await self._transport.call(rollouts_api.DELETE, name)

    async def list(self) -> Sequence[RolloutInfo]:
        """Return all rollouts, sorted by name."""
        return (await self._transport.call(rollouts_api.LIST)).rollouts
