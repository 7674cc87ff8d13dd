"""Manage schedules, which create tasks from a cron expression or an interval."""

from collections.abc import Mapping, Sequence
from typing import Any, TypedDict, Unpack

from quorate.api import schedules as schedules_api
from quorate.api.schedules import OccurrenceInfo, ScheduleInfo, TriggerRequest
from quorate.client.aio_handle import AsyncHandle
from quorate.client.core import AsyncResource
from quorate.client.protocol.filters import DEFAULT_NAMESPACE
from quorate.client.protocol.tasks import RequestFactory
from quorate.client.transport.http import collect
from quorate.connections.django_settings import find_default_zone
from quorate.conversion.durations import Duration, convert_durations
from quorate.conversion.requests import normalize_request


class ScheduleOptions(TypedDict, total=False):
    """The options of a schedule. A duration can also be a `timedelta`.

    Attributes:
        zone: IANA time zone in which the rule is evaluated. Defaults to `TIME_ZONE` in a Django project, or else UTC.
        jitter: Maximum random delay of each task, in seconds.
        overlap: What to do if an earlier run has not finished: "allow", "skip" (the default), "queue" or "replace".
        catch_up: Which missed occurrences still run: "none", "last" (the default) or "all".
        catch_up_window: Maximum age of a missed occurrence that still runs, in seconds. Unlimited by default.
        deadline_after: Deadline of each task, in seconds after its scheduled time.
    """

    zone: str
    jitter: Duration
    overlap: str
    catch_up: str
    catch_up_window: Duration
    deadline_after: Duration


class AsyncSchedules(AsyncResource):
    """Recurring tasks, available as `client.schedules`."""

    async def set(
        self,
        name: str,
        rule: str,
        task: str | Mapping[str, Any] | RequestFactory[...],
        *,
        namespace: str = DEFAULT_NAMESPACE,
        **options: Unpack[ScheduleOptions],
    ) -> ScheduleInfo:
        """Create a schedule, or replace its definition.

        Args:
            name: Schedule name.
            rule: Cron expression or interval, such as `30 2 * * *`, `@daily` or `every 15m`.
            task: A handler name, a function decorated with `@quorate.task`, or a task request.
            namespace: Namespace of the schedule.
            **options: See `ScheduleOptions`.

        Returns:
            The schedule, with the time of its next occurrence.

        Raises:
            RequestRejectedError: The rule, the time zone or the task is invalid.
        """
        if isinstance(task, str):
            task = {"handler": task}
        request = task if isinstance(task, Mapping) else task.request()
        options.setdefault("zone", find_default_zone())
        body = {"rule": rule, "task": normalize_request(request), **convert_durations(options)}
        return await self._transport.call(schedules_api.PUT, name, body=body, query={"namespace": namespace})

    async def get(self, name: str, *, namespace: str = DEFAULT_NAMESPACE) -> ScheduleInfo:
        """Get a schedule.

        Args:
            name: Schedule name.
            namespace: Namespace of the schedule.

        Returns:
            The schedule and its counters.

        Raises:
            NotFoundError: The schedule does not exist.
        """
        return await self._transport.call(schedules_api.GET, name, query={"namespace": namespace})

    async def list(self, namespace: str | None = None) -> Sequence[ScheduleInfo]:
        """List schedules.

        Args:
            namespace: Namespace to list. Defaults to all namespaces.

        Returns:
            The schedules, sorted by name.
        """
        query = {"namespace": namespace}
        return await collect(self._transport.paginate(schedules_api.LIST, lambda page: page.schedules, query))

    async def next(self, name: str, n: int = 10, *, namespace: str = DEFAULT_NAMESPACE) -> Sequence[OccurrenceInfo]:
        """Preview the upcoming occurrences of a schedule.

        Args:
            name: Schedule name.
            n: Number of occurrences.
            namespace: Namespace of the schedule.

        Returns:
            The occurrences, in chronological order.

        Raises:
            NotFoundError: The schedule does not exist.
        """
        upcoming = await self._transport.call(schedules_api.GET, name, query={"namespace": namespace, "n": n})
        return upcoming.occurrences

    async def pause(self, name: str, *, namespace: str = DEFAULT_NAMESPACE) -> ScheduleInfo:
        """Stop a schedule from creating tasks.

        Args:
            name: Schedule name.
            namespace: Namespace of the schedule.

        Returns:
            The updated schedule.

        Raises:
            NotFoundError: The schedule does not exist.
        """
        return await self._transport.call(schedules_api.PAUSE, name, query={"namespace": namespace})

    async def resume(self, name: str, *, namespace: str = DEFAULT_NAMESPACE) -> ScheduleInfo:
        """Resume a paused schedule. Runs that were due during the pause are skipped.

        Args:
            name: Schedule name.
            namespace: Namespace of the schedule.

        Returns:
            The updated schedule.

        Raises:
            NotFoundError: The schedule does not exist.
        """
        return await self._transport.call(schedules_api.RESUME, name, query={"namespace": namespace})

    async def trigger(
        self, name: str, *, force: bool = False, key: str = "", namespace: str = DEFAULT_NAMESPACE
    ) -> AsyncHandle[Any] | None:
        """Run a schedule once, in addition to its regular occurrences.

        Args:
            name: Schedule name.
            force: Ignore the schedule's overlap policy.
            key: Idempotency key. Generated if omitted.
            namespace: Namespace of the schedule.

        Returns:
            The new task's handle, or None if the run is queued behind an earlier one.

        Raises:
            NotFoundError: The schedule does not exist.
            ConflictError: The overlap policy is "skip" and an earlier run has not finished.
        """
        key = key or self._backend.new_key()
        triggered = await self._transport.call(
            schedules_api.TRIGGER, name, body=TriggerRequest(force), query={"namespace": namespace}, key=key
        )
        return None if triggered.task is None else AsyncHandle(self._core, triggered.task, key)

    async def delete(self, name: str, *, namespace: str = DEFAULT_NAMESPACE) -> None:
        """Delete a schedule if it exists. Its unfinished tasks continue.

        Args:
            name: Schedule name.
            namespace: Namespace of the schedule.
        """
        await self._transport.call(schedules_api.DELETE, name, query={"namespace": namespace})
