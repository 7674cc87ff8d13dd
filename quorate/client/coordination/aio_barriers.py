"""Barriers for `AsyncClient`.

Each asyncio task counts as a separate participant (a "party"), unless the caller supplies a party name.

Invariant: all requests for one arrival at a barrier carry the same idempotency key, so the cluster counts the arrival
once, even if the client polls repeatedly or fails over.
"""

import contextlib
from collections.abc import Mapping
from functools import partial
from http import HTTPStatus
from typing import Any, Literal, NamedTuple

from quorate.api import barriers as barriers_api
from quorate.api.barriers import BarrierInfo, BarrierReleaseRequest, GenerationInfo
from quorate.api.endpoint import Endpoint
from quorate.client.core import AsyncResource, ClientCore
from quorate.client.protocol.messages import ClientResponse, build_request
from quorate.client.sessions.session import SessionResource
from quorate.client.transport.http import LONG_POLL_S
from quorate.conversion.durations import Duration, to_seconds
from quorate.errors import LeaseLostError, NotFoundError, QuorateError, RequestRejectedError

MIN_POLL_S = 0.5
"""Seconds per poll once a barrier's timeout has passed on the client's clock.

The client keeps polling because only the cluster can declare that the barrier has timed out.
"""


class BarrierSpec(NamedTuple):
    """The parameters of a barrier. `options` holds further fields of the request."""

    name: str
    namespace: str
    ttl_s: float
    options: Mapping[str, Any]


class AsyncBarrier(AsyncResource):
    """A barrier, created by `client.barrier`. It is reusable, and several threads or asyncio tasks may share it.

    With `style="double"`, use it as a context manager: the participants wait for each other both when they enter the
    block and when they leave it. If the block raises an error, this participant leaves without waiting for the others.
    """

    def __init__(self, core: ClientCore, spec: BarrierSpec, party: str, timeout: float) -> None:
        super().__init__(core)
        self._spec = spec
        self._query = {"namespace": spec.namespace}
        self._party = party
        """The name of the party. If it is empty, each thread or asyncio task is a party with a default name."""
        self._timeout_s = timeout
        self._suffix = self._backend.random_token(4)
        """Makes the default party names of this object differ from those of other objects and clients."""
        self._entered: dict[str, SessionResource] = {}
        """For each party that is inside a `with` block, the resource that keeps its session open."""

    async def wait(self, timeout: Duration | None = None) -> GenerationInfo:
        """Arrive at the barrier and wait for all other parties.

        Args:
            timeout: Seconds to wait. Defaults to the barrier's timeout. As soon as one party times out, the wait fails
                for all of them.

        Returns:
            The details of the round of the barrier that has just completed.

        Raises:
            ConflictError: The barrier timed out (`kind` is "timed_out") or lost a party (`kind` is "broken").
            LeaseLostError: This party's session expired.
        """
        generation, participation = await self._arrive(to_seconds(timeout))
        # `participation` has kept the session open during the wait, so that the cluster counted this party as alive.
        participation.session.detach(participation)
        return generation

    async def leave(self, timeout: Duration | None = None) -> GenerationInfo:
        """Signal that this participant has finished its work, and wait until all the others have finished too.

        This applies to a barrier with `style="double"`, which synchronizes both the start and the end of the work.

        Args:
            timeout: Seconds to wait. Defaults to the barrier's timeout. As soon as one party times out, the wait fails
                for all of them.

        Returns:
            The details of the round of the barrier that has just completed.

        Raises:
            ConflictError: The barrier timed out (`kind` is "timed_out") or lost a party (`kind` is "broken").
        """
        body = {"party": self._party_name()}
        return await self._poll(barriers_api.LEAVE, body, self._backend.new_key(), to_seconds(timeout))

    async def __aenter__(self) -> GenerationInfo:
        party = self._party_name()
        generation, participation = await self._arrive(None)
        self._entered[party] = participation
        return generation

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Leave the barrier and wait for the other parties. If the block raised an error, leave without waiting."""
        party = self._party_name()
        participation = self._entered.pop(party, None)
        if participation is None or participation.session.is_inherited:
            return  # the parent of this process entered the barrier, and must also leave it
        try:
            if kind is None:
                await self.leave()
            else:
                await self._backend.shield(self._abandon(party))
        finally:
            participation.session.detach(participation)

    def _party_name(self) -> str:
        """Return the caller's name, which differs from those in other clients and in forked processes."""
        return self._party or f"{self._core.owner()} {self._backend.process_id()}-{self._suffix}"

    async def _arrive(self, timeout_s: float | None) -> tuple[GenerationInfo, SessionResource]:
        """Arrive at the barrier and wait for the other parties.

        Return the completed generation, which is one use of the barrier, and a resource that keeps the session open.
        The cluster treats a party whose session has ended as dead, so the caller must detach the resource only when the
        party no longer takes part. After an error, this method detaches the resource itself, and withdraws the arrival
        in the background if the cluster may have counted it.
        """
        party = self._party_name()
        ttl_s = self._spec.ttl_s
        timeout_s = self._timeout_s if timeout_s is None else timeout_s
        get_session = partial(self._core.sessions.get, ttl_s, namespace=self._spec.namespace)
        session = await self._transport.retry_during_outage(get_session, timeout_s)
        participation = SessionResource(session)
        session.attach(participation)
        body = {"party": party, "session": session.id, **self._spec.options}
        try:
            generation = await self._poll(barriers_api.ARRIVE, body, participation.key, timeout_s)
        except BaseException as error:
            participation.session.detach(participation)
            if isinstance(error, NotFoundError) and error.kind == "no_session":
                session.mark_ended()
                raise LeaseLostError(f"the session of party {party!r} expired: no keepalive for {ttl_s:g} s") from None
            if not isinstance(error, RequestRejectedError):  # The cluster may have counted the arrival.
                session.run_in_background(partial(self._abandon, party))
            raise
        return generation, participation

    async def _poll(
        self, endpoint: Endpoint[GenerationInfo], body: Mapping[str, Any], key: str, timeout_s: float | None
    ) -> GenerationInfo:
        """Repeat a long-poll request until the barrier lets its waiters pass, breaks or times out.

        The cluster enforces the timeout and reports it as an error, so the loop does not end at `deadline`. The
        deadline only shortens the last polls and limits the wait during an outage. Every poll has the same idempotency
        key, `key`.
        """
        timeout_s = self._timeout_s if timeout_s is None else timeout_s
        deadline = self._backend.deadline_after(timeout_s)
        while True:
            wait_s = min(LONG_POLL_S, max(MIN_POLL_S, deadline - self._backend.now()))
            post = partial(self._post, endpoint, {**body, "timeout": timeout_s}, key, wait_s)
            response = await self._transport.retry_during_outage(post, deadline - self._backend.now())
            if response.status != HTTPStatus.ACCEPTED:  # That status means that the party is still waiting.
                return endpoint.decode(response.body)

    async def _abandon(self, party: str) -> None:
        """Try to withdraw this participant from the barrier, so that the others no longer count it as present."""
        with contextlib.suppress(QuorateError):
            await self._post(barriers_api.LEAVE, {"party": party}, self._backend.new_key(), 0)

    async def info(self) -> BarrierInfo:
        """Return the current state and the parties that have arrived."""
        return await self._transport.call(barriers_api.GET, self._spec.name, query=self._query)

    async def release(self, outcome: Literal["passed", "broken"] = "passed", reason: str = "") -> None:
        """Unblock the waiters before all participants have arrived. This requires the `operate` permission.

        Args:
            outcome: "passed" lets the waiting parties continue, and "broken" fails them.
            reason: Explanation to record for operators.

        Raises:
            NotFoundError: No party is waiting.
        """
        body = BarrierReleaseRequest(outcome=outcome, reason=reason)
        await self._transport.call(barriers_api.RELEASE, self._spec.name, body=body, query=self._query)

    async def _post(self, endpoint: Endpoint[Any], body: Mapping[str, Any], key: str, wait_s: float) -> ClientResponse:
        """Send one request, whose response the peer may delay by up to `wait_s`."""
        headers = {"Prefer": f"wait={wait_s:.3f}", "Idempotency-Key": key}
        request = build_request(endpoint, self._spec.name, body=body, query=self._query, headers=headers, wait_s=wait_s)
        return await self._transport.send(request)

    def __repr__(self) -> str:
        return f"<barrier {self._spec.name!r}>"
