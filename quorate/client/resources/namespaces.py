"""Manage the weights and quotas of namespaces, and task configs: named sets of defaults for tasks and workflows."""

from collections.abc import AsyncGenerator, Mapping, Sequence
from typing import Any, TypedDict, Unpack

from quorate.api import namespaces as namespaces_api
from quorate.api.namespaces import ConfigInfo, NamespaceInfo
from quorate.client.core import AsyncResource
from quorate.conversion.durations import Duration, convert_durations
from quorate.conversion.requests import normalize_retry
from quorate.scheduling.model.task import Retry


class NamespaceSettings(TypedDict, total=False):
    """The settings of a namespace. An omitted quota is unlimited.

    Attributes:
        weight: Fair-share weight relative to other namespaces. Defaults to 1.
        live: Maximum number of unfinished tasks.
        running: Maximum number of concurrent attempts.
        rate: Maximum submissions per second.
        burst: Maximum submissions in one burst. Defaults to `rate`.
        blob_bytes: Maximum total size of the large arguments, results, signals and checkpoints.
        closed: Reject new submissions.
        queues: Fair-share weights of the namespace's queues.
        retry: Retry policy for tasks whose handler declares none.
    """

    weight: int
    live: int | None
    running: int | None
    rate: int | None
    burst: int | None
    blob_bytes: int | None
    closed: bool
    queues: Mapping[str, int]
    retry: Retry | Mapping[str, Any] | None


class AsyncNamespaces(AsyncResource):
    """Namespace (tenant) settings, available as `client.namespaces`."""

    async def get(self, name: str) -> NamespaceInfo:
        """Get a namespace. One that was never configured has weight 1 and no quotas.

        Args:
            name: Namespace name.

        Returns:
            The settings and the current usage.
        """
        return await self._transport.call(namespaces_api.GET, name)

    async def set(self, name: str, **settings: Unpack[NamespaceSettings]) -> NamespaceInfo:
        """Replace all settings of a namespace.

        Args:
            name: Namespace name.
            **settings: See `NamespaceSettings`.

        Returns:
            The new settings and the current usage.
        """
        body = {**settings, "retry": normalize_retry(settings.get("retry"))}
        return await self._transport.call(namespaces_api.PUT, name, body=body)

    async def reset(self, name: str) -> None:
        """Reset a namespace to weight 1 and no quotas. Its tasks are not affected.

        Args:
            name: Namespace name.
        """
        await self._transport.call(namespaces_api.RESET, name)

    def list(self) -> AsyncGenerator[NamespaceInfo, None]:
        """Return an iterator over the namespaces that have settings or unfinished tasks, sorted by name."""
        return self._transport.paginate(namespaces_api.LIST, lambda page: page.namespaces, {})


class ConfigFields(TypedDict, total=False):
    """The settings of a task config (provisional). Values in a submission take precedence.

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
    """Task configs, available as `client.configs` (provisional). Changes affect only later submissions."""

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
