"""Read the values that a workflow has published, and wait for them to change."""

from typing import Any, Protocol, TypeVar

from quorate.api.workflows import PUBLISHED, PublishedInfo
from quorate.client.core import ClientCore
from quorate.client.protocol.messages import Query, format_seconds
from quorate.client.transport.http import LONG_POLL_S
from quorate.conversion.untyped import decode_untyped
from quorate.errors import QuorateError
from quorate.scheduling.model.published import PublishedValue

T_co = TypeVar("T_co", covariant=True)


class TypedPublished(Protocol[T_co]):
    """A `quorate.Published`."""

    @property
    def name(self) -> str: ...

    def decode(self, data: Any, /) -> T_co: ...


async def read_value(
    core: ClientCore, task: str, published: TypedPublished[Any] | str, after: int | None, timeout_s: float | None
) -> PublishedValue[Any]:
    """Implement `Handle.read`: read one published value as its declared type, or untyped if `published` is a name.

    With `after` or a timeout, first wait for a version above `after` or for the end of the workflow. A value that the
    workflow has not published is returned as None with version 0.
    """
    if isinstance(published, str):
        name = published
    elif hasattr(published, "decode"):
        name = published.name
    else:
        raise TypeError(f"published: got {published!r:.80}, expected a `quorate.Published` or its name")
    info = await read_values(core, task, name, after, timeout_s)
    if name not in info.values:
        return PublishedValue(None, 0, info.state)
    data = info.values[name].value
    value = decode_untyped(data) if isinstance(published, str) else published.decode(data)
    return PublishedValue(value, info.version, info.state)


async def read_values(
    core: ClientCore, task: str, name: str | None, after: int | None, timeout_s: float | None
) -> PublishedInfo:
    """Read one value or all. With `after` or a timeout, wait for a higher version or the end of the workflow."""
    if after is None and timeout_s is None:
        return await core.transport.call(PUBLISHED, task, query={"name": name})
    after = after or 0
    deadline = core.backend.deadline_after(timeout_s)
    while True:
        left_s = max(0.0, deadline - core.backend.now())
        wait_s = round(min(LONG_POLL_S, left_s), 3)
        query: Query = {"name": name, "after": after, "wait": format_seconds(wait_s)}
        try:
            info = await core.transport.call(PUBLISHED, task, query=query, wait_s=wait_s)
        except QuorateError as error:
            if core.backend.now() >= deadline:
                raise
            await core.transport.tolerate_outage(error)  # This pauses in an outage or overload, or else raises.
            continue
        if info.version > after or info.has_ended:
            return info
        if not wait_s:  # This was the last read, made after the deadline.
            subject = "a value" if name is None else name
            raise TimeoutError(f"workflow {task} did not publish {subject} after version {after} within {timeout_s} s")
        # `task` may be an address (a key), which could later lead to another run, whose versions start again.
        task = info.id
        # This raises `WaitInHandlerError` if the caller is a handler of this cluster, which must not keep waiting.
        await core.deadlock_guard.check()
