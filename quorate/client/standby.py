"""Active/standby failover: one instance of a program is active, and the others wait to take over.

Invariants:
- The active instance is the leader of the election named `GROUP/TASK`.
- A candidate keeps campaigning through a cluster outage.
- A coroutine is cancelled before its lease expires. A thread cannot be stopped, so it must check `leadership.lost` and
  protect its writes with the fencing token (see `quorate.guards`).
"""

import asyncio
import functools
import logging
import sys
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, Final, ParamSpec, TypeVar, overload

from quorate.client.coordination.aio_locks import AsyncElection
from quorate.client.coordination.grants import AsyncLeadership, GrantBase, Leadership
from quorate.client.coordination.locks import Election
from quorate.client.sessions.specs import task_owner, thread_owner
from quorate.client.sync import Client
from quorate.client.transport.backend import process_label
from quorate.conversion.durations import Duration, to_seconds
from quorate.errors import ConnectError, LeaseLostError, NoQuorumError, OutcomeUnknownError
from quorate.platforms import boottime_s
from quorate.scheduling.model.wrappers import returns_coroutine
from quorate.supervise.settings import INTERVAL_S, StandbySettings, parse_settings

if TYPE_CHECKING:
    from quorate.client.aio import AsyncClient

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")

RETRY_DELAY_S = 1.0
POLL_INTERVAL_S = 0.1
"""Seconds between checks of the lease. One long timer would fire too late, because timers stop during host suspend."""
TRANSIENT_ERRORS: Final = (ConnectError, NoQuorumError, OutcomeUnknownError)
"""Errors that indicate an outage rather than an invalid request."""

_log = logging.getLogger("quorate")


def retry_during_outage(campaign: Callable[[], T], report: Callable[[str], object] = _log.warning) -> T:
    """Call `campaign` to wait for the leadership, and retry for as long as the cluster is unavailable."""
    while True:
        try:
            return campaign()
        except TRANSIENT_ERRORS as error:
            report(f"{error}; retrying")
            time.sleep(RETRY_DELAY_S)


async def _campaign_async(election: AsyncElection) -> AsyncLeadership:
    """Wait for the leadership, and retry for as long as the cluster is unavailable."""
    while True:
        try:
            return await election.campaign()
        except TRANSIENT_ERRORS as error:
            _log.warning("%s; retrying", error)
            await asyncio.sleep(RETRY_DELAY_S)


def election_arguments(settings: StandbySettings, program: str, namespace: str) -> dict[str, Any]:
    """Return the arguments of `client.election` for a candidate that runs `program`."""
    timing = {"ttl": settings.ttl_s, "heartbeat": settings.heartbeat_frequency}
    return {"name": settings.election, "value": process_label(Path(program).name), "namespace": namespace, **timing}


class Standby:
    """A standby candidate, created by `quorate.standby`.

    Use it with `with` or `async with`, or as a decorator on a function or coroutine function.
    """

    def __init__(self, settings: StandbySettings, namespace: str, client: "Client | AsyncClient | None") -> None:
        self._settings = settings
        self._arguments = election_arguments(settings, sys.argv[0], namespace)
        self._client = client
        self._entered: dict[str, Any] = {}
        """The exit stack that holds the leadership, by the owner name of the thread or asyncio task in the block."""

    def __enter__(self) -> Leadership:
        """Block until this process is elected as the active instance.

        Raise `QuorateError` if the first request cannot reach the cluster. Later outages only prolong the wait.
        """
        with ExitStack() as stack:
            owner = self._require_outside(thread_owner())
            election = stack.enter_context(self._election())
            leadership = stack.enter_context(retry_during_outage(election.campaign))
            self._entered[owner] = stack.pop_all()
        return leadership

    def __exit__(self, *error: object) -> None:
        """Give up the leadership.

        Raise `LeaseLostError` if it was lost during the `with` block, unless the block raised an error of its own.
        """
        self._entered.pop(thread_owner()).__exit__(*error)

    @contextmanager
    def _election(self) -> Iterator[Election]:
        """Yield the election, with the given client or with a new one that lasts for the block."""
        with Client() if self._client is None else nullcontext(self._client) as client:
            if not isinstance(client, Client):
                raise TypeError("got an AsyncClient, but `with` and plain functions need a Client")
            election = client.election(**self._arguments)
            election.info()  # fail fast on a wrong address; only later outages are retried
            yield election

    async def __aenter__(self) -> AsyncLeadership:
        """Wait until this process is elected as the active instance.

        Raise `QuorateError` if the first request cannot reach the cluster. Later outages only prolong the wait.
        """
        async with AsyncExitStack() as stack:
            owner = self._require_outside(task_owner())
            election = await stack.enter_async_context(self._election_async())
            leadership = await stack.enter_async_context(await _campaign_async(election))
            stack.enter_context(_cancel_before_expiry(leadership, self._settings))
            self._entered[owner] = stack.pop_all()
        return leadership

    async def __aexit__(self, *error: object) -> None:
        """Give up the leadership, so that a standby instance can take over.

        Raises:
            LeaseLostError: The lease was lost, or it came so close to expiring that the body of the `async with`
                statement was cancelled.
        """
        await self._entered.pop(task_owner()).__aexit__(*error)

    @asynccontextmanager
    async def _election_async(self) -> AsyncIterator[AsyncElection]:
        """Yield the election, with the given `AsyncClient` or with a new one that lasts for the block."""
        from quorate.client.aio import AsyncClient  # blocking programs do not need aiohttp

        async with AsyncClient() if self._client is None else nullcontext(self._client) as client:
            if not isinstance(client, AsyncClient):
                raise TypeError("got a Client, but `async with` and coroutine functions need an AsyncClient")
            election = client.election(**self._arguments)
            await election.info()  # fail fast on a wrong address; only later outages are retried
            yield election

    def _require_outside(self, owner: str) -> str:
        """Return `owner`, or raise `RuntimeError` if that thread or asyncio task is already in the block."""
        if owner in self._entered:
            raise RuntimeError(f"{owner} has already entered this `quorate.standby(...)` block, which cannot be nested")
        return owner

    @overload
    def __call__(
        self, function: Callable[Concatenate[AsyncLeadership, P], Coroutine[Any, Any, R]]
    ) -> Callable[P, Coroutine[Any, Any, R]]: ...
    @overload
    def __call__(self, function: Callable[Concatenate[Leadership, P], R]) -> Callable[P, R]: ...
    def __call__(self, function: Any) -> Any:
        """Decorate a function so that it runs only on the active instance.

        Args:
            function: A function or coroutine function that takes the leadership as its first argument.

        Returns:
            A wrapper that campaigns and then calls `function`. If the leadership is lost, the wrapper campaigns and
            calls it again.
        """
        if returns_coroutine(function):

            @functools.wraps(function)
            async def async_wrapper(*args: Any, **kwargs: Any) -> Any:
                async with self._election_async() as election:
                    while True:
                        leadership = await _campaign_async(election)
                        with _suppress_loss(leadership):  # After a lost lease, the loop campaigns again.
                            async with leadership:
                                with _cancel_before_expiry(leadership, self._settings):
                                    return await function(leadership, *args, **kwargs)

            return async_wrapper

        @functools.wraps(function)
        def wrapper(*args: Any, **kwargs: Any) -> Any:
            with self._election() as election:
                while True:
                    leadership = retry_during_outage(election.campaign)
                    # Leaving `leadership` releases it, and raises `LeaseLostError` if it was lost. `_suppress_loss`
                    # swallows that error, so the result is discarded and the loop campaigns again.
                    with _suppress_loss(leadership), leadership:
                        return function(leadership, *args, **kwargs)

        return wrapper


@contextmanager
def _suppress_loss(leadership: GrantBase) -> Iterator[None]:
    """Suppress the error that reports the loss of this leadership, but not that of another lease."""
    try:
        yield
    except LeaseLostError:
        if not leadership._acquisition.was_lost:
            raise


@contextmanager
def _cancel_before_expiry(grant: AsyncLeadership, settings: StandbySettings) -> Iterator[None]:
    """Cancel the current asyncio task if the lease is about to expire or has ended, and raise `LeaseLostError`.

    A background task watches the lease. It cancels the block `cleanup_s` before the expiry, so that the block's cleanup
    can finish before another instance takes over. On exit, the resulting `CancelledError` becomes `LeaseLostError` and
    the leadership is marked as lost, unless something else has cancelled the task too.
    """
    policy = settings.stop_policy()
    body = asyncio.current_task()
    assert body is not None, "`async with quorate.standby(...)` must be used from inside an asyncio task"
    # The block gets the same time to stop as a supervised command: a grace period and a safety margin.
    cleanup_s = policy.grace_s + policy.margin_s
    earlier_cancellations = body.cancelling()

    async def watch() -> None:
        while not grant.has_ended and boottime_s() < grant.trusted_until - cleanup_s:  # noqa: ASYNC110  # a clock
            await asyncio.sleep(POLL_INTERVAL_S)
        body.cancel()

    watcher = asyncio.get_running_loop().create_task(watch())
    try:
        yield
    finally:
        has_fired = watcher.done() and not watcher.cancelled()
        watcher.cancel()
        # As in `asyncio.timeout`, a cancellation from another source must propagate. `uncancel` takes back the
        # watcher's request, and returns the number of requests that remain.
        is_only_cause = has_fired and body.uncancel() <= earlier_cancellations
        if is_only_cause and isinstance(sys.exception(), asyncio.CancelledError):
            grant._acquisition.was_lost = True
            raise LeaseLostError(f"{grant!r} was not renewed in time, so the standby block was cancelled")


def standby(
    *,
    group: str,
    task: str,
    heartbeat_frequency: Duration | None = None,
    liveness_check_interval: Duration = INTERVAL_S,
    namespace: str = "default",
    client: "Client | AsyncClient | None" = None,
) -> Standby:
    """Run code on only one of several instances, with automatic failover.

    `with quorate.standby(group="billing", task="invoices") as leadership:` waits until this instance is active. When
    the active instance finishes or fails, another with the same group and task takes over.

    Args:
        group: Name of the standby group.
        task: Name of the job within the group.
        heartbeat_frequency: Seconds between keepalives. Defaults to 1, or to a fifth of `liveness_check_interval` if
            that is less.
        liveness_check_interval: Seconds without a keepalive before another instance takes over. At least 2.
        namespace: Namespace of the underlying election.
        client: Client to use. Defaults to a new client configured from the environment.

    Returns:
        An object that works as a context manager, an async context manager and a decorator.

    Raises:
        ValueError: A setting is invalid.
    """
    given = {"group_id": group, "task_id": task, "liveness_check_interval": to_seconds(liveness_check_interval)}
    if heartbeat_frequency is not None:
        given["heartbeat_frequency"] = to_seconds(heartbeat_frequency)
    return Standby(parse_settings(given), namespace, client)
