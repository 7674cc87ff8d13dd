"""Recurring tasks, from outside.

Law: a schedule is set as a whole and may be set again; a trigger carries a key, so repeating it is safe. Both clients
do the same calls, which stand here once.
"""

import builtins
from collections.abc import Callable, Coroutine, Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any, TypedDict, Unpack
from urllib.parse import quote

import msgspec

from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.protocol.tasks import KeyGenerator, RequestFactory
from quorate.client.transport.http import HttpTransport

if TYPE_CHECKING:
    from quorate.client.aio import AsyncHandle
    from quorate.client.handle import Handle

DEFAULT = "default"


class ScheduleOptions(TypedDict, total=False):
    """How a task recurs, beside its rule; times in seconds.

    `overlap`: `allow`, `skip`, `queue` or `replace`; `catch_up`: `none`, `last` or `all`.
    """

    zone: str
    jitter: float
    overlap: str
    catch_up: str
    catch_up_window: float
    deadline_after: float


class ScheduleInfo(msgspec.Struct, frozen=True):
    """A recurring task as the cluster tells it. `next`: None while paused; `live`: ids of its live tasks."""

    namespace: str
    name: str
    rule: str
    zone: str = "UTC"
    handler: str = ""
    args: Any = None
    queue: str = DEFAULT
    jitter: float = 0.0
    overlap: str = "skip"
    catch_up: str = "last"
    catch_up_window: float = 0.0
    deadline_after: float = 0.0
    paused: bool = False
    next: datetime | None = None
    last: datetime | None = None
    last_task: str | None = None
    live: tuple[str, ...] = ()
    waiting: int = 0
    fired: int = 0
    skipped: int = 0
    missed: int = 0
    triggered: int = 0
    problem: str | None = None
    changed_at: datetime | None = None


class OccasionInfo(msgspec.Struct, frozen=True):
    """`note`: what a change of the clocks has to do with it, if anything."""

    at: datetime
    local: str
    note: str | None = None


ComingOccasions = list[OccasionInfo]
"""In order."""


class _All(msgspec.Struct, frozen=True):
    schedules: list[ScheduleInfo]


class _Occasions(msgspec.Struct, frozen=True):
    occasions: list[OccasionInfo]


class _Triggered(msgspec.Struct, frozen=True):
    task: str | None


_read = msgspec.json.Decoder(ScheduleInfo).decode
_read_all = msgspec.json.Decoder(_All).decode
_read_occasions = msgspec.json.Decoder(_Occasions).decode
_read_triggered = msgspec.json.Decoder(_Triggered).decode
_keys = KeyGenerator()


async def set_schedule(
    calls: HttpTransport,
    name: str,
    rule: str,
    task: str | Mapping[str, Any] | RequestFactory[...],
    namespace: str,
    how: ScheduleOptions,
) -> ScheduleInfo:
    body = msgspec.json.encode({"rule": rule, "task": _task_object(task), **how})
    call = ClientRequest("PUT", _path(name), Effect.SAFE, query={"namespace": namespace}, body=body)
    return _read((await calls.send(call)).body)


async def get_schedule(calls: HttpTransport, name: str, namespace: str) -> ScheduleInfo:
    call = ClientRequest("GET", _path(name), Effect.READ, query={"namespace": namespace})
    return _read((await calls.send(call)).body)


async def list_schedules(calls: HttpTransport, namespace: str | None) -> list[ScheduleInfo]:
    query = {} if namespace is None else {"namespace": namespace}
    return _read_all((await calls.send(ClientRequest("GET", "/v1/schedules", Effect.READ, query=query))).body).schedules


async def next_occasions(calls: HttpTransport, name: str, count: int, namespace: str) -> list[OccasionInfo]:
    query = {"namespace": namespace, "n": str(count)}
    call = ClientRequest("GET", _path(name, "next"), Effect.READ, query=query)
    return _read_occasions((await calls.send(call)).body).occasions


async def change_schedule(calls: HttpTransport, name: str, verb: str, namespace: str) -> ScheduleInfo:
    call = ClientRequest("POST", _path(name, verb), Effect.SAFE, query={"namespace": namespace}, body=b"{}")
    return _read((await calls.send(call)).body)


async def trigger_schedule(calls: HttpTransport, name: str, force: bool, key: str, namespace: str) -> str | None:
    body, headers = msgspec.json.encode({"force": force}), {"Idempotency-Key": key}
    query = {"namespace": namespace}
    call = ClientRequest("POST", _path(name, "trigger"), Effect.SAFE, query=query, body=body, headers=headers)
    return _read_triggered((await calls.send(call)).body).task


async def remove_schedule(calls: HttpTransport, name: str, namespace: str) -> None:
    await calls.send(ClientRequest("DELETE", _path(name), Effect.SAFE, query={"namespace": namespace}))


def _task_object(task: str | Mapping[str, Any] | RequestFactory[...]) -> Mapping[str, Any]:
    if isinstance(task, str):
        return {"handler": task}
    return task if isinstance(task, Mapping) else task.request()


def _path(*parts: str) -> str:
    return "/v1/schedules/" + "/".join(quote(part, safe="") for part in parts)


Run = Callable[[Callable[[HttpTransport], Coroutine[Any, Any, Any]]], Any]


class Schedules:
    """`client.schedules`: recurring tasks by name. Raises as the client's calls do; NotFound where there is none."""

    def __init__(self, run: Run, handle: "Callable[[str, str], Handle[Any]]") -> None:
        self._run = run
        self._handle = handle

    def set(
        self,
        name: str,
        rule: str,
        task: str | Mapping[str, Any] | RequestFactory[...],
        *,
        namespace: str = DEFAULT,
        **how: Unpack[ScheduleOptions],
    ) -> ScheduleInfo:
        """Make or change one. rule: `30 2 * * *`, `@daily`, `every 15m`. task: a handler's name, a function under
        `@quorate.task`, or what `report.request(day="today")` gives.
        """
        told: ScheduleInfo = self._run(lambda calls: set_schedule(calls, name, rule, task, namespace, how))
        return told

    def get(self, name: str, *, namespace: str = DEFAULT) -> ScheduleInfo:
        told: ScheduleInfo = self._run(lambda calls: get_schedule(calls, name, namespace))
        return told

    def list(self, namespace: str | None = None) -> builtins.list[ScheduleInfo]:
        """By name; of all namespaces without one."""
        told: list[ScheduleInfo] = self._run(lambda calls: list_schedules(calls, namespace))
        return told

    def next(self, name: str, n: int = 10, *, namespace: str = DEFAULT) -> ComingOccasions:
        """The coming occasions."""
        told: ComingOccasions = self._run(lambda calls: next_occasions(calls, name, n, namespace))
        return told

    def pause(self, name: str, *, namespace: str = DEFAULT) -> ScheduleInfo:
        told: ScheduleInfo = self._run(lambda calls: change_schedule(calls, name, "pause", namespace))
        return told

    def resume(self, name: str, *, namespace: str = DEFAULT) -> ScheduleInfo:
        """With the next occasion from now: those of the pause are not caught up."""
        told: ScheduleInfo = self._run(lambda calls: change_schedule(calls, name, "resume", namespace))
        return told

    def trigger(
        self, name: str, *, force: bool = False, key: str = "", namespace: str = DEFAULT
    ) -> "Handle[Any] | None":
        """A task made now; None when it waits for an earlier one. Raises Conflict where the overlap rule says skip and
        one is live. key: repeated under it, it is the same task.
        """
        key = key or _keys()
        task: str | None = self._run(lambda calls: trigger_schedule(calls, name, force, key, namespace))
        return None if task is None else self._handle(task, key)

    def remove(self, name: str, *, namespace: str = DEFAULT) -> None:
        """Whether or not it was there. Live tasks go on."""
        self._run(lambda calls: remove_schedule(calls, name, namespace))


class AsyncSchedules:
    """As `Schedules`; what blocks there is awaited here."""

    def __init__(self, calls: HttpTransport, handle: "Callable[[str, str], AsyncHandle[Any]]") -> None:
        self._calls = calls
        self._handle = handle

    async def set(
        self,
        name: str,
        rule: str,
        task: str | Mapping[str, Any] | RequestFactory[...],
        *,
        namespace: str = DEFAULT,
        **how: Unpack[ScheduleOptions],
    ) -> ScheduleInfo:
        """Make or change one. task: a handler's name, a function under `@quorate.task`, or what its `request` gives."""
        return await set_schedule(self._calls, name, rule, task, namespace, how)

    async def get(self, name: str, *, namespace: str = DEFAULT) -> ScheduleInfo:
        return await get_schedule(self._calls, name, namespace)

    async def list(self, namespace: str | None = None) -> builtins.list[ScheduleInfo]:
        """By name; of all namespaces without one."""
        return await list_schedules(self._calls, namespace)

    async def next(self, name: str, n: int = 10, *, namespace: str = DEFAULT) -> ComingOccasions:
        """The coming occasions."""
        return await next_occasions(self._calls, name, n, namespace)

    async def pause(self, name: str, *, namespace: str = DEFAULT) -> ScheduleInfo:
        return await change_schedule(self._calls, name, "pause", namespace)

    async def resume(self, name: str, *, namespace: str = DEFAULT) -> ScheduleInfo:
        """With the next occasion from now: those of the pause are not caught up."""
        return await change_schedule(self._calls, name, "resume", namespace)

    async def trigger(
        self, name: str, *, force: bool = False, key: str = "", namespace: str = DEFAULT
    ) -> "AsyncHandle[Any] | None":
        """A task made now; None when it waits for an earlier one. Raises Conflict where one is in the way."""
        key = key or _keys()
        task = await trigger_schedule(self._calls, name, force, key, namespace)
        return None if task is None else self._handle(task, key)

    async def remove(self, name: str, *, namespace: str = DEFAULT) -> None:
        """Whether or not it was there. Live tasks go on."""
        await remove_schedule(self._calls, name, namespace)
