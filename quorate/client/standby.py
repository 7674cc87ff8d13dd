"""`quorate.standby`: of many candidates one bears the token and works, the others wait and take over by themselves.

Laws:
- The token is an election named `GROUP/TASK`, so whatever looks at elections sees it.
- A candidate outlasts an outage of the cluster: it asks again until it bears the token or is told to end.
- A coroutine is cancelled while its token is still trusted. A thread cannot be stopped from outside: it looks at
  `token.lost`, and the fence guards what it does too late (`quorate.guards`).
"""

import asyncio
import functools
import inspect
import logging
import sys
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Concatenate, Final, ParamSpec, TypeVar, overload

from quorate.client.aio import AsyncClient
from quorate.client.coordination.aio_locks import AsyncElection
from quorate.client.coordination.grants import AsyncLeadership, Leadership
from quorate.client.coordination.locks import Election
from quorate.client.coordination.session import boottime_s, process_label
from quorate.client.coordination.specs import task_owner, thread_owner
from quorate.client.sync import Client
from quorate.errors import ConnectError, LeaseLostError, NoQuorumError, OutcomeUnknownError
from quorate.supervise.settings import INTERVAL_S, StandbySettings, parse_settings

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")

RETRY_DELAY_S = 1.0
POLL_INTERVAL_S = 0.1
"""Timers do not count the time a machine was suspended, so none is long."""
TRANSIENT_ERRORS: Final = (ConnectError, NoQuorumError, OutcomeUnknownError)
"""Nobody has refused anything: it may be otherwise in a moment."""

_log = logging.getLogger("quorate")


class LeadershipLostError(LeaseLostError):
    """The token of a standby group: another may bear it by now. A resource that refused its fence says so, too."""


def retry_during_outage(campaign: Callable[[], T], tell: Callable[[str], object], pause_s: float = RETRY_DELAY_S) -> T:
    """What `campaign` gives, asked again for as long as no peer can say."""
    while True:
        try:
            return campaign()
        except TRANSIENT_ERRORS as error:
            tell(f"{error}; asking again")
            time.sleep(pause_s)


class Standby:
    """A context manager, for `with` and `async with`, and a decorator, for functions and coroutine functions."""

    def __init__(self, settings: StandbySettings, namespace: str, client: Client | AsyncClient | None) -> None:
        self._settings = settings
        self._options: dict[str, Any] = {
            "value": process_label(Path(sys.argv[0]).name),
            "ttl": settings.ttl_s,
            "heartbeat": settings.heartbeat_frequency,
            "namespace": namespace,
        }
        self._client = client
        self._entered: dict[str, Any] = {}
        """By thread or asyncio task, in which one block may be at a time."""

    # --- threads ------------------------------------------------------------------------------------------------------

    def __enter__(self) -> Leadership:
        """Blocks until the token is borne. Raises a QuorateError if no peer can be reached, or one refuses."""
        owner = self._check_not_entered(thread_owner())
        entered = self._activate()
        token = entered.__enter__()
        self._entered[owner] = entered
        return token

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Raises Lost if another may have borne the token before now, unless something else went wrong already."""
        self._entered.pop(thread_owner()).__exit__(kind, error, traceback)

    @contextmanager
    def _activate(self) -> Iterator[Leadership]:
        with self._election() as election, _hold_leadership(election) as token:
            yield token

    @contextmanager
    def _election(self) -> Iterator[Election]:
        with ExitStack() as opened:
            client = opened.enter_context(Client()) if self._client is None else self._client
            if not isinstance(client, Client):
                raise TypeError("an AsyncClient goes with `async with` and coroutine functions")
            election = client.election(self._settings.election, **self._options)
            election.info()  # a wrong address is told now; an outage later on is what a candidate is there to outlast
            yield election

    # --- asyncio ------------------------------------------------------------------------------------------------------

    async def __aenter__(self) -> AsyncLeadership:
        """As `__enter__`."""
        owner = self._check_not_entered(task_owner())
        entered = self._activate_async()
        token = await entered.__aenter__()
        self._entered[owner] = entered
        return token

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """As `__exit__`; a block that was cancelled because its token was not renewed in time ends with Lost, too."""
        await self._entered.pop(task_owner()).__aexit__(kind, error, traceback)

    @asynccontextmanager
    async def _activate_async(self) -> AsyncIterator[AsyncLeadership]:
        async with self._election_async() as election, _hold_leadership_async(election, self._settings) as token:
            yield token

    @asynccontextmanager
    async def _election_async(self) -> AsyncIterator[AsyncElection]:
        async with AsyncExitStack() as opened:
            client = await opened.enter_async_context(AsyncClient()) if self._client is None else self._client
            if not isinstance(client, AsyncClient):
                raise TypeError("a Client goes with `with` and plain functions")
            election = client.election(self._settings.election, **self._options)
            await election.info()
            yield election

    def _check_not_entered(self, owner: str) -> str:
        if owner in self._entered:
            raise RuntimeError(f"{owner} is within such a block already, and would wait for itself")
        return owner

    # --- functions ----------------------------------------------------------------------------------------------------

    @overload
    def __call__(
        self, function: Callable[Concatenate[AsyncLeadership, P], Coroutine[Any, Any, R]]
    ) -> Callable[P, Coroutine[Any, Any, R]]: ...
    @overload
    def __call__(self, function: Callable[Concatenate[Leadership, P], R]) -> Callable[P, R]: ...
    def __call__(self, function: Any) -> Any:
        """The function gets the token before its own arguments. It is called again with every token regained, until it
        comes back under one that was borne to the end."""
        if inspect.iscoroutinefunction(function):

            @functools.wraps(function)
            async def stand_by_async(*args: Any, **kwargs: Any) -> Any:
                async with self._election_async() as election:
                    while True:
                        with suppress(LeadershipLostError):
                            async with _hold_leadership_async(election, self._settings) as token:
                                return await function(token, *args, **kwargs)

            return stand_by_async

        @functools.wraps(function)
        def stand_by(*args: Any, **kwargs: Any) -> Any:
            with self._election() as election:
                while True:
                    with suppress(LeadershipLostError), _hold_leadership(election) as token:
                        return function(token, *args, **kwargs)

        return stand_by


@contextmanager
def _hold_leadership(election: Election) -> Iterator[Leadership]:
    """From the moment at which it is borne until it is let go. Raises TokenLost."""
    token = retry_during_outage(election.campaign, _log.warning)
    try:
        yield token
    except BaseException as error:
        speaks_of_token = token.lost and isinstance(error, LeaseLostError)
        with suppress(LeaseLostError):
            token.release()
        if speaks_of_token:
            raise LeadershipLostError(str(error)) from error
        raise
    try:
        token.release()
    except LeaseLostError as lost:
        raise LeadershipLostError(str(lost)) from lost


@asynccontextmanager
async def _hold_leadership_async(election: AsyncElection, settings: StandbySettings) -> AsyncIterator[AsyncLeadership]:
    """As `_bearing`."""
    token = await _retry_during_outage_async(election.campaign)
    try:
        with _CancelBeforeExpiry(token, settings):
            yield token
    except BaseException as error:
        speaks_of_token = token.lost and isinstance(error, LeaseLostError)
        with suppress(LeaseLostError):
            await asyncio.shield(token.release())
        if speaks_of_token:
            raise LeadershipLostError(str(error)) from error
        raise
    try:
        await asyncio.shield(token.release())
    except LeaseLostError as lost:
        raise LeadershipLostError(str(lost)) from lost


class _CancelBeforeExpiry:
    """Cancels the task that entered it as soon as its token has to be stopped working under; as `asyncio.timeout` does.

    Raises TokenLost then.
    """

    def __init__(self, token: AsyncLeadership, settings: StandbySettings) -> None:
        stopping = settings.stop_policy()
        self._leadership = token
        self._cleanup_s = stopping.grace_s + stopping.margin_s
        """Left for the cancelled to clean up, as a command has it between SIGTERM and the end of trust."""
        self._has_cancelled = False

    def __enter__(self) -> None:
        body = asyncio.current_task()
        assert body is not None, "called from a coroutine"
        self._body = body
        self._cancelling = body.cancelling()
        self._watcher = asyncio.get_running_loop().create_task(self._watch())

    async def _watch(self) -> None:
        while boottime_s() < self._leadership.trusted_until - self._cleanup_s:  # noqa: ASYNC110  # no event tells how late it is
            await asyncio.sleep(POLL_INTERVAL_S)
        self._has_cancelled = True
        self._body.cancel()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._watcher.cancel()
        # Whoever else cancelled the task meanwhile is obeyed.
        was_ours = self._has_cancelled and self._body.uncancel() <= self._cancelling
        if was_ours and isinstance(error, asyncio.CancelledError):
            raise LeadershipLostError(
                f"{self._leadership!r} was not renewed in time, and what was done under it was cancelled"
            )


async def _retry_during_outage_async(campaign: Callable[[], Coroutine[Any, Any, T]]) -> T:
    while True:
        try:
            return await campaign()
        except TRANSIENT_ERRORS as error:
            _log.warning("%s; asking again", error)
            await asyncio.sleep(RETRY_DELAY_S)


def standby(
    *,
    group: str,
    task: str,
    heartbeat_frequency: float | None = None,
    liveness_check_interval: float = INTERVAL_S,
    namespace: str = "default",
    client: Client | AsyncClient | None = None,
) -> Standby:
    """`with quorate.standby(group="billing", task="invoices") as token:` waits until this program bears the token.

    Of all candidates that name the same group and task one does; when it ends, dies, or is not heard of for
    `liveness_check_interval` seconds (2 at least), another goes on. heartbeat_frequency: seconds from one life sign to
    the next; 1, or more often where the interval is short. client: one made with `Client()` if it is not said. Raises
    ValueError with the name of what is wrong.
    """
    given: dict[str, object] = {"group_id": group, "task_id": task, "liveness_check_interval": liveness_check_interval}
    if heartbeat_frequency is not None:
        given["heartbeat_frequency"] = heartbeat_frequency
    return Standby(parse_settings(given), namespace, client)
