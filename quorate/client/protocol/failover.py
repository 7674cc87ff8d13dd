"""Whom to ask, when again, and when to give up.

Law: a request that was not surely refused for good is asked again, of the next peer, until its deadline. A peer that
named a time (`Retry-After`) is not asked before it. What may have been done and was never answered ends as `Unknown`,
whatever later attempts said.
"""

import random
from typing import NamedTuple

from quorate.client.protocol.endpoints import EndpointPool
from quorate.client.protocol.messages import ClientRequest, ClientResponse, Effect
from quorate.errors import ConnectError, OutcomeUnknownError, QuorateError

PEER_TIMEOUT_S = 5.0
"""A peer that says nothing for this long, beyond what it was asked to wait, is taken for frozen."""
MIN_ATTEMPT_S = 0.1
"""With less time left a repetition would only turn a clear refusal into doubt."""
MIN_UPLOAD_BYTES_PER_S = 1_000_000.0
"""A large body gives the attempt one more second per this many bytes."""
INITIAL_BACKOFF_S = 0.05
MAX_BACKOFF_S = 1.0
TRANSIENT_STATUSES = frozenset({408, 429, 502, 503})
"""Surely not done, and another peer or a later time may do it."""
UNKNOWN_STATUSES = frozenset({500, 504})


class RequestAttempt(NamedTuple):
    """The next thing to do: after `pause_s`, ask `endpoint` and give it `timeout_s`."""

    endpoint: str
    pause_s: float
    timeout_s: float


class Failover:
    """The attempts at one call. Times are monotonic seconds, given by the caller.

    deadline: without what the peers were asked to wait. connect_by: the same as long as nobody was reached, though all
    were tried.
    """

    def __init__(self, call: ClientRequest, route: EndpointPool, deadline: float, connect_by: float) -> None:
        self._request = call
        self._pool = route
        self._deadline = deadline
        self._connect_by = connect_by
        self._sent_at = 0.0
        self._retry_at: dict[str, float] = {}
        self._failures: dict[str, int] = {}
        self._reached = False
        self._in_doubt = ""
        self._last_error: QuorateError | None = None

    def next_attempt(self, now: float) -> RequestAttempt:
        """Raises the error the call ends with when its time is up."""
        order = self._pool.order()
        # A machine without power does not even refuse: the first of them must not use up the time of the others.
        may_go_on = self._reached or any(peer not in self._failures for peer in order)
        until = self._deadline if may_go_on else min(self._deadline, self._connect_by)
        free_at = self._retry_at
        endpoint = next((peer for peer in order if free_at.get(peer, 0.0) <= now), None)
        pause_s = 0.0
        if endpoint is None:
            endpoint = min(order, key=free_at.__getitem__)
            pause_s = free_at[endpoint] - now
        least_s = MIN_ATTEMPT_S if self._sent_at else 0.0
        if now + pause_s + least_s >= until:
            raise self._final_error()
        self._sent_at = now + pause_s
        # Who was too slow is given twice as long when its turn comes again: perhaps they all are.
        doubled = min(self._failures.get(endpoint, 0), 16)
        patience_s = min(PEER_TIMEOUT_S, (self._request.peer_timeout_s or PEER_TIMEOUT_S) * 2**doubled)
        patience_s += len(self._request.body) / MIN_UPLOAD_BYTES_PER_S
        patience_s = min(patience_s, self._deadline - self._sent_at)
        return RequestAttempt(endpoint, pause_s, patience_s + self._request.wait_s)

    def on_unreachable(self, endpoint: str, why: str, now: float) -> None:
        """No connection: surely nothing was sent."""
        if self._last_error is None or isinstance(self._last_error, ConnectError):
            self._last_error = ConnectError(f"cannot connect to {', '.join(self._pool.endpoints)} ({endpoint}: {why})")
        self._back_off(endpoint, now, 0.0)

    def on_no_response(self, endpoint: str, why: str, now: float) -> None:
        """Sent, and then the connection broke or the time was up."""
        self._reached = True
        self._deadline += max(0.0, min(now - self._sent_at, self._request.wait_s))
        if self._request.effect is not Effect.READ:
            self._in_doubt = f"{endpoint}: {why}"
        elif self._last_error is None or isinstance(self._last_error, ConnectError):  # who answered has said more
            self._last_error = ConnectError(f"no answer from {endpoint}: {why}")
        self._back_off(endpoint, now, 0.0)

    def on_response(self, endpoint: str, answer: ClientResponse, now: float) -> bool:
        """Whether this answer is the last word (else ask on). Raises the error that it is."""
        self._reached = True
        if answer.status in TRANSIENT_STATUSES:
            self._last_error = answer.to_error()
            self._back_off(endpoint, now, answer.retry_after_s)
            return False
        if answer.status in UNKNOWN_STATUSES:
            self.on_no_response(endpoint, str(answer.problem()["detail"]), now)
            self._retry_at[endpoint] = max(self._retry_at[endpoint], now + answer.retry_after_s)
            return False
        self._pool.mark_healthy(endpoint)
        if answer.status < 400:
            return True
        if answer.status in {409, 412} and self._in_doubt and self._request.effect is Effect.ONCE:
            raise OutcomeUnknownError(f"an earlier try may have done it ({self._in_doubt}); now: {answer.to_error()}")
        raise answer.to_error()

    def _back_off(self, endpoint: str, now: float, retry_after_s: float) -> None:
        self._pool.mark_failed(endpoint)
        failures = self._failures[endpoint] = self._failures.get(endpoint, 0) + 1
        pause_s = min(MAX_BACKOFF_S, INITIAL_BACKOFF_S * 2 ** min(failures - 1, 16))
        self._retry_at[endpoint] = now + max(retry_after_s, pause_s * random.uniform(0.5, 1.0))

    def _final_error(self) -> QuorateError:
        if self._in_doubt:
            return OutcomeUnknownError(
                f"no answer within the deadline ({self._in_doubt}); repeating it under the same key is safe"
            )
        return self._last_error or ConnectError(f"no time was left to ask {', '.join(self._pool.endpoints)}")
