"""Send frequent requests on channels, which cost less than HTTP and on which peers push results.

A caller has a channel to itself until its response has arrived, so it reads that response in its own thread, and no
request delays another. A client whose calls do not overlap needs only one channel.

Invariants:
- Every request can also use HTTP. It does so whenever no channel is available, and after a channel has failed.
- A channel is opened only to an endpoint that has been answering over HTTP, so a short-lived client opens none.
- A request is sent at most once, and never on a channel that is known to be closed.
- A channel that cannot be opened fails no request, and uses at most half of the request's time.
- If new channels to an endpoint do not work, as with a proxy that refuses the upgrade, they are tried ever less often.
- A channel is replaced as often as the HTTP connections are, so that both follow changes of DNS and load balancers.
- A pushed result is only a shortcut. If it is missing, the caller requests the task.
- A silent channel delays only one caller that waits for a pushed result.
"""

from collections import OrderedDict, defaultdict
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import msgspec

from quorate.api.channel import ABSENT, MAX_REQUEST_BYTES, ChannelRequest
from quorate.api.tasks import SUBMIT
from quorate.client.protocol.messages import ClientRequest, ClientResponse
from quorate.client.transport.backend import Backend
from quorate.connections import CONNECT_S, IDLE_CONNECTION_S
from quorate.platforms import LAZY_IMPORT_LOCK

if TYPE_CHECKING:
    from quorate.client.transport.websocket import Channel

MIN_HTTP_RESPONSES = 2
"""The number of requests that must succeed over HTTP before a channel is opened. One call and its result need two."""
MAX_CHANNELS = 8
"""Limit on the channels to one endpoint. Further concurrent requests use HTTP."""
MIN_PAUSE_S = 5.0
MAX_PAUSE_S = 600.0
PUSH_WAIT_S = 0.25
"""How long a caller waits for a pushed result. After that, it sends a request, which also notices a silent peer."""
MAX_RESULTS = 10_000
MAX_RESULTS_BYTES = 8 * 1024 * 1024
"""Limits on the pushed results that no caller has taken. The oldest ones are discarded."""

_encode = msgspec.json.Encoder().encode


def _import_channel_class() -> "type[Channel]":
    """Import the WebSocket library, which a short-lived client does not need."""
    with LAZY_IMPORT_LOCK:
        from quorate.client.transport.websocket import Channel

    return Channel


@dataclass(slots=True)
class _EndpointState:
    idle: list["Channel"] = field(default_factory=list)
    busy: int = 0
    """The number of callers that are using or opening a channel."""
    is_opening: bool = False
    http_responses: int = 0
    """The number of successful HTTP responses since a channel last failed."""
    pause_s: float = 0.0
    """The current backoff after new channels have failed. No channel is opened before `paused_until`."""
    paused_until: float = float("-inf")

    def take(self, channel: "Channel") -> bool:
        """Remove a channel from the idle list, and return whether it was still there.

        It may be gone because a handler of an operating system signal can interrupt the caller, use the same client,
        and close the channel.
        """
        try:
            self.idle.remove(channel)
        except ValueError:
            return False
        return True


class ChannelPool:
    """The channels of one client, and the results that have arrived on them. Not thread-safe."""

    def __init__(self, backend: Backend, credentials: Mapping[str, str]) -> None:
        self._backend = backend
        self._credentials = credentials
        self._endpoints = defaultdict[str, _EndpointState](_EndpointState)
        self._results = OrderedDict[str, bytes]()
        """The pushed results that no caller has taken yet, as JSON by task ID, oldest first."""
        self._results_bytes = 0

    @property
    def is_open(self) -> bool:
        """Whether any channel is open or in use."""
        return any(state.idle or state.busy for state in list(self._endpoints.values()))

    def on_http_success(self, endpoint: str) -> None:
        self._endpoints[endpoint].http_responses += 1

    def retire(self, endpoint: str) -> None:
        """Close the idle channels to an endpoint, and use HTTP until it responds again."""
        self._on_failure(self._endpoints[endpoint], is_new=False)

    async def send(
        self, endpoint: str, request: ClientRequest, headers: dict[str, str], timeout_s: float
    ) -> ClientResponse | None:
        """Send a request once and return its response. Return None if it was not sent and must use HTTP.

        The caller enforces `timeout_s`. This method uses it only to limit the time for opening a channel, after it has
        subtracted `request.wait_s`, for which the peer may hold the request.

        Raises:
            OSError: The request may have been sent, but no response arrived.
        """
        state = self._endpoints[endpoint]
        if state.http_responses < MIN_HTTP_RESPONSES or not self._backend.has_channels:
            return None
        body = msgspec.Raw(request.body) if request.body else ABSENT
        # The peer should push the result of a submitted task, unless the submission waits and gets it in the response.
        # With `watch`, another request, such as a signal, asks for the result of the task in its path.
        wants_push = request.watch or (request.path == SUBMIT.path and not request.wait_s)
        message = _encode(ChannelRequest(request.method, request.target, headers, body, wants_push))
        if len(message) > MAX_REQUEST_BYTES:
            return None
        state.busy += 1
        channel = None
        try:
            channel = self._take_idle(state) or await self._open(endpoint, state, timeout_s - request.wait_s)
            if channel is None:
                return None
            response = await channel.request(message)
        except BaseException:
            if channel is not None:
                channel.close()
                self._on_failure(state, is_new=not channel.has_responded)
            raise
        finally:
            state.busy -= 1
        state.pause_s = 0.0  # A channel has worked, which resets the backoff of `_on_failure`.
        state.idle.append(channel)
        return ClientResponse(response.status, response.headers, bytes(response.body), endpoint)

    async def take_result(self, task: str, *, may_wait: bool = True) -> bytes | None:
        """Remove and return a succeeded task as JSON, if a peer has pushed it or, with `may_wait`, does so soon.

        None means that the caller has to request the task.
        """
        if task not in self._results:
            # Nothing reads an idle channel, so the result may still be unread on the channel that watches the task.
            for state in list(self._endpoints.values()):
                channel = next((idle for idle in state.idle if task in idle.watched), None)
                if channel is not None:
                    await self._receive_pushed(state, channel, task, may_wait=may_wait)
                    break
        result = self._results.pop(task, None)
        self._results_bytes -= len(result or b"")
        return result

    async def _receive_pushed(self, state: _EndpointState, channel: "Channel", task: str, *, may_wait: bool) -> None:
        """Read the results that have arrived on an idle channel. With `may_wait`, also wait briefly for that of `task`.

        The channel passes each result to `_store_result`. It is taken out of the idle list meanwhile, so that no other
        caller uses it. Afterwards, it is put back and no longer watches `task`, or it is closed if reading has failed.
        """
        if not state.take(channel):
            return
        state.busy += 1
        try:
            channel.poll()
            if may_wait and not channel.is_silent:
                try:
                    async with self._backend.timeout(PUSH_WAIT_S):
                        await channel.receive_pushed(task)
                except TimeoutError:
                    channel.is_silent = True  # Later callers do not wait on it until a message has arrived.
        except BaseException as error:
            channel.close()
            if not isinstance(error, OSError):  # After a broken channel, the caller requests the task instead.
                raise
        else:
            channel.watched.discard(task)  # If no result has arrived, the caller requests it and needs no later push.
            state.idle.append(channel)
        finally:
            state.busy -= 1

    def _store_result(self, task: str, result: bytes) -> None:
        """Keep a pushed result until a caller takes it, and discard the oldest ones beyond the limits."""
        replaced = self._results.pop(task, b"")
        self._results_bytes += len(result) - len(replaced)
        self._results[task] = result
        while self._results and (len(self._results) > MAX_RESULTS or self._results_bytes > MAX_RESULTS_BYTES):
            _, oldest = self._results.popitem(last=False)
            self._results_bytes -= len(oldest)

    def _take_idle(self, state: _EndpointState) -> "Channel | None":
        """Return an idle channel that is still usable, if any. Close those that have broken or expired."""
        while state.idle:
            channel = state.idle.pop()
            is_open = False
            try:
                with suppress(OSError):
                    # This raises `OSError` if the peer has closed the channel while it was idle.
                    channel.poll()
                    is_open = not self._has_expired(channel)
            finally:
                if not is_open:
                    channel.close()
            if is_open:
                return channel
        return None

    def _has_expired(self, channel: "Channel") -> bool:
        return self._backend.now() >= channel.expires_at

    async def _open(self, endpoint: str, state: _EndpointState, timeout_s: float) -> "Channel | None":
        """Open a channel, or return None if that fails or is not allowed now. The request then uses HTTP."""
        # `busy` already includes this caller, so the comparison allows exactly `MAX_CHANNELS` channels.
        if state.is_opening or state.busy > MAX_CHANNELS or self._backend.now() < state.paused_until:
            return None
        self._close_expired()
        state.is_opening = True
        channel = None
        try:
            # The import may block, so `call` runs it without the blocking backend's lock.
            channel_class = await self._backend.call(_import_channel_class)
            # Half of the request's time is reserved for the fallback to HTTP.
            async with self._backend.timeout(min(CONNECT_S, timeout_s / 2)):
                stream = await self._backend.connect(endpoint)
                channel = channel_class(stream, endpoint, self._backend.now() + IDLE_CONNECTION_S, self._store_result)
                await channel.upgrade(self._credentials)
        except BaseException as error:
            if channel is not None:
                channel.close()
            self._on_failure(state, is_new=True)
            # The import can fail during interpreter shutdown, or after a deployment has replaced the environment.
            if not isinstance(error, OSError | ImportError):
                raise
            return None
        finally:
            state.is_opening = False
        return channel

    def _close_expired(self) -> None:
        """Close the expired idle channels of all endpoints.

        `_take_idle` closes them only for the endpoint of a request. Those of a peer that the client no longer uses
        would otherwise stay open.
        """
        for state in list(self._endpoints.values()):
            for channel in list(filter(self._has_expired, state.idle)):
                if state.take(channel):
                    channel.close()

    def _on_failure(self, state: _EndpointState, *, is_new: bool) -> None:
        """Close an endpoint's idle channels, and use HTTP for it until `MIN_HTTP_RESPONSES` requests have succeeded.

        If one channel has failed, the others have probably failed too, and trying each could cost a timeout. `is_new`
        means that the failed channel has never worked, as with a proxy that refuses the upgrade. In that case, no
        channel is opened for a period that doubles with each such failure.
        """
        idle = state.idle
        state.idle = []
        state.http_responses = 0
        for other in idle:
            other.close()
        if is_new:
            state.pause_s = min(max(MIN_PAUSE_S, 2 * state.pause_s), MAX_PAUSE_S)
            state.paused_until = self._backend.now() + state.pause_s
