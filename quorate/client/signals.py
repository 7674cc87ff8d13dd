"""Sends signals and updates, and waits for the replies to updates.

Invariant: once the cluster has accepted an update, no error suggests that it had no effect, unless that is known.
"""

import logging
import math
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar, Unpack

from quorate.api import tasks as tasks_api
from quorate.api.endpoint import Endpoint
from quorate.api.workflows import REPLY, UPDATE, UpdateInfo
from quorate.client.blobs import load_awaited, send_with_blobs
from quorate.client.protocol.messages import RequestOptions
from quorate.client.protocol.tasks import TypedUpdate, build_update
from quorate.client.transport.backend import Backend
from quorate.client.transport.http import LONG_POLL_S, HttpTransport
from quorate.conversion.blobs import INLINE_BYTES
from quorate.conversion.plain import encode_json
from quorate.conversion.untyped import decode_untyped
from quorate.conversion.uploads import PendingBlobs
from quorate.errors import (
    ConnectError,
    OutcomeUnknownError,
    QuorateError,
    RequestRejectedError,
    UpdateRejectedError,
    UpdateUnansweredError,
    UpdateUnreadError,
)
from quorate.scheduling.model.ulid import is_task_id

T = TypeVar("T")

FIRST_POLL_S = 3.0
"""The first response can warn of a misspelled name, so it must not take long."""
RESPONSE_GRACE_S = 2.0
"""How long after the caller's timeout the response to the last poll may arrive."""
NO_REPLY_ERRORS = {"unread": UpdateUnreadError, "unanswered": UpdateUnansweredError}


async def send_signal(
    transport: HttpTransport,
    endpoint: Endpoint[T],
    task: str,
    signal: Mapping[str, Any],
    **options: Unpack[RequestOptions],
) -> T:
    """Send a signal or an update, given as the result of `build_signal`. A large value is uploaded as a blob first.

    The options need an idempotency key, because the request is repeated if the cluster lacks the blob.
    """
    body = {"value": signal["value"]}
    blobs = PendingBlobs()
    if len(encode_json(signal["value"])) > INLINE_BYTES:
        with suppress(RequestRejectedError):  # A caller that may not read the task sends the value inline.
            info = await transport.call(tasks_api.GET, task)
            body = blobs.pack_request(body, info.namespace)  # A blob belongs to the namespace of its task.
    options["body"] = body
    return await send_with_blobs(transport, blobs, partial(transport.call, endpoint, (task, signal["name"]), **options))


class UpdateCall:
    """One caller's wait for the reply to an update."""

    def __init__(
        self,
        transport: HttpTransport,
        backend: Backend,
        task: str,
        update: TypedUpdate[Any, Any] | str,
        key: str,
        timeout_s: float | None,
    ) -> None:
        self._transport = transport
        self._backend = backend
        self._task = task
        """The workflow's ID or address. `send` replaces an address with the ID of the run that has the update."""
        self._update = update
        self._key = key
        """The idempotency key of the update, by which the polls also ask for its reply."""
        self._timeout_s = timeout_s
        self._deadline = backend.deadline_after(timeout_s)

    async def send(self, value: Any) -> Any:
        """Send the update, and return its reply."""
        # The request that sends the update is also the first long poll for its reply.
        options = self._build_poll(FIRST_POLL_S)
        options["key"] = self._key
        signal = build_update(self._update, value)
        info = await send_signal(self._transport, UPDATE, self._task, signal, **options)
        if not is_task_id(self._task):
            self._task = info.task  # The address may name another run by the time of the next poll.
        for warning in info.warnings:
            logging.getLogger("quorate").warning("Sent an update to task %s, but %s", info.task, warning)
        return await self.receive(info)

    async def receive(self, info: UpdateInfo | None = None) -> Any:
        """Return the reply to an update that the cluster has accepted. `info` is its last known state."""
        advice = f"repeat the call with the key {self._key!r} to wait again"
        try:
            while info is None or info.state == "pending":
                try:
                    info = await self._poll(is_first=info is None)
                except QuorateError as error:
                    if self._remaining_s == 0:  # The caller's timeout leaves no time for another poll.
                        raise
                    # After an outage or an overload, this pauses before the next poll. It raises any other error.
                    await self._transport.tolerate_outage(error)
            data = await load_awaited(self._transport, self._task, info.value, self._remaining_s)
        except TimeoutError:
            raise TimeoutError(f"workflow {self._task} did not reply within {self._timeout_s} s; {advice}") from None
        except (ConnectError, RequestRejectedError) as error:
            # These errors promise that nothing has happened, so a caller that retries would send the update twice.
            problem = f"workflow {self._task} has received the update, but its reply could not be read ({error})"
            raise OutcomeUnknownError(f"{problem}; {advice}") from error
        if info.state == "rejected":
            raise UpdateRejectedError(info.task, info.name, info.message)
        if info.state in NO_REPLY_ERRORS:
            raise NO_REPLY_ERRORS[info.state](info.task, info.message)
        # The state is `unknown` if the cluster has recognized a repeated request, but has deleted its outcome.
        if info.state != "replied":
            raise OutcomeUnknownError(info.message)
        return decode_untyped(data) if isinstance(self._update, str) else self._update.decode_reply(data)

    @property
    def _remaining_s(self) -> float:
        return max(0.0, self._deadline - self._backend.now())

    async def _poll(self, *, is_first: bool) -> UpdateInfo:
        """Poll once for the reply, or raise `TimeoutError`.

        The first poll is sent even if the caller has no time left, so that `timeout=0` still returns an existing reply.
        The peer ends a poll at the caller's deadline, and the client allows `RESPONSE_GRACE_S` more for that response.
        """
        remaining_s = self._remaining_s
        options = self._build_poll(LONG_POLL_S)
        if not remaining_s and not is_first:
            raise TimeoutError
        options["query"] = {"key": self._key}
        limit_s = None if remaining_s == math.inf else remaining_s + RESPONSE_GRACE_S
        async with self._backend.timeout(limit_s):
            return await self._transport.call(REPLY, self._task, **options)

    def _build_poll(self, limit_s: float) -> RequestOptions:
        """Return the options of a long poll that ends after `limit_s`, or earlier at the caller's deadline."""
        wait_s = math.ceil(min(limit_s, self._remaining_s) * 1000) / 1000
        return {"headers": {"Prefer": f"wait={wait_s:g}"}, "wait_s": wait_s}
