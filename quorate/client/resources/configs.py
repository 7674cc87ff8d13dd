"""Manage task configs: named sets of defaults for tasks and workflows."""

from collections.abc import Sequence
from typing import TypedDict, Unpack

from quorate.api import namespaces as namespaces_api
from quorate.api.namespaces import ConfigInfo
from quorate.client.core import AsyncResource
from quorate.conversion.durations import Duration, convert_durations


class ConfigFields(TypedDict, total=False):
    """The settings of a task config. Values in a submission take precedence.

    Attributes:
        strategy: Placement strategy.
        mode: Execution mode, such as `parallel`. Of the ready-made workflows, only that one can use the config.
        max_parallel: Concurrency limit for each ready-made workflow, or for all other tasks that use the config.
        timeout: Seconds allowed per attempt.
        retries: Maximum number of retries.
        failure_tolerance: Percentage of the tasks of a ready-made workflow that may fail.
        checkpoint_interval: Seconds between checkpoints.
        active: If false, submissions that use the config are rejected.
    """

    strategy: str
    mode: str
    max_parallel: int
    timeout: Duration
    retries: int
    failure_tolerance: int
    checkpoint_interval: Duration
    active: bool


class AsyncConfigs(AsyncResource):
    """Task configs, available as `client.configs`. Changes affect only later submissions."""

    async def set(self, name: str, **fields: Unpack[ConfigFields]) -> ConfigInfo:
        """Create a config, or replace all of its settings.

        Args:
            name: Config name.
            **fields: See `ConfigFields`.

        Returns:
            The config, with its new version.
        """
        return await self._transport.call(namespaces_api.PUT_CONFIG, name, body=convert_durations(fields))

    async def get(self, name: str) -> ConfigInfo:
        """Get a config.

        Args:
            name: Config name.

        Returns:
            The current version of the config.

        Raises:
            NotFoundError: The config does not exist.
        """
        return await self._transport.call(namespaces_api.GET_CONFIG, name)

    async def delete(self, name: str) -> None:
        """Delete a config. Tasks that were submitted with it continue.

        Args:
            name: Config name.
        """
        await self._transport.call(namespaces_api.DELETE_CONFIG, name)

    async def list(self) -> Sequence[ConfigInfo]:
        """Return all configs, sorted by name."""
        return (await self._transport.call(namespaces_api.LIST_CONFIGS)).configs
