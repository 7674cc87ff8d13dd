"""Decide which peer to try next, how long to back off, and when to give up.

Invariants:
- A request is retried on the next peer until it succeeds, is permanently rejected, or reaches its deadline.
- A peer is not contacted again before its `Retry-After` time.
- If an unanswered attempt may have taken effect, reaching the deadline raises `OutcomeUnknownError`, even if later
  attempts were rejected.
- The peers of a request's shard are tried before the peers of other shards, which would forward the request.
- A proxy's 5xx response counts as an unanswered attempt, because the proxy may have forwarded the request.
- The leader comes first if it is known, and otherwise the peer that responded last. A peer that fails moves to the end.
- Configured endpoints are never removed. Discovered endpoints are removed when they leave the cluster.
"""

import copy
import random
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import NamedTuple
from urllib.parse import urlsplit

from quorate.api.endpoint import PROBLEM_TYPE_PREFIX, RetrySafety
from quorate.client.protocol.messages import ClientRequest, ClientResponse
from quorate.client.protocol.settings import CONFIGURATION_ADVICE, DEFAULT_ENDPOINTS
from quorate.errors import ConnectError, InvalidResponseError, OutcomeUnknownError, QuorateError, RequestRejectedError

PEER_TIMEOUT_S = 5.0
"""Seconds to wait for a peer's response before trying the next peer. A long poll's duration is added to this."""
MIN_ATTEMPT_S = 0.1
"""The minimum time that must remain before the deadline for a request to be retried.

A later retry would probably time out, and the caller would get "outcome unknown" instead of the previous peer's
definite rejection.
"""
MIN_UPLOAD_BYTES_PER_S = 1_000_000.0
"""The slowest expected upload speed. A request's timeout is extended by the time that its body takes at this speed."""
MIN_BATCH_BYTES_PER_S = 50_000.0
MAX_BATCH_S = 10.0
"""A busy cluster needs longer for a large batch, and sending the batch again would only add to its load."""
MAX_FAILED_TRANSFERS = 5
INITIAL_BACKOFF_S = 0.05
MAX_BACKOFF_S = 1.0
MAX_DOUBLINGS = 16
"""The maximum number of times that a pause or a timeout doubles, which keeps the calculation from overflowing."""
DIRECT_RETRY_S = 5.0
"""Seconds for which a request stays with its shard while a peer of that shard responds, as during an election.

The peers of other shards may be unreachable, and each of them would delay the request by a timeout.
"""
TRANSIENT_STATUSES = frozenset({408, 429, 503})
"""HTTP statuses which mean that the request had no effect, and may succeed later or on another peer."""
UNSUPPORTED_KINDS = frozenset({"bad_field", "unknown_endpoint", "method_not_allowed"})
"""The problems with which an older peer rejects a request that a newer peer may have applied."""
ACCESS_STATUSES = frozenset({401, 403, 413, 421, 431})
"""HTTP statuses with which a peer rejects the credentials, the host name or the size of a request."""
WRONG_CLUSTER = "wrong_cluster"
"""The problem with which a peer of another cluster rejects a request, after it has taken over a discovered address."""
UNKNOWN_STATUSES = frozenset({500, 504})
"""HTTP statuses which leave open whether the request has taken effect."""
PERMANENT_PROXY_STATUSES = frozenset({401, 403, 407, 413, 414, 431})
"""HTTP statuses with which a proxy rejects the credentials or the size of a request."""


MAX_DISCOVERED = 16
"""The maximum number of discovered peer addresses that a client keeps for failover."""


class _ProxyPageError(InvalidResponseError):
    """A read was answered with a redirect or a web page, which no peer sends."""


def is_outage(error: QuorateError) -> bool:
    """Return whether a request failed because no peer with a quorum answered it.

    An answer from a peer of another cluster counts as an outage. So does a proxy's error or web page, because a proxy
    that is restarting or has lost its route to the peers may answer with any status. The exception is a proxy's
    rejection of the request's credentials or size, which a retry would not change.
    """
    if isinstance(error, RequestRejectedError):
        if is_from_peer(error):
            is_unavailable = error.status in (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.SERVICE_UNAVAILABLE)
            return is_unavailable or error.kind == WRONG_CLUSTER
        return error.status not in PERMANENT_PROXY_STATUSES
    if isinstance(error, InvalidResponseError):
        # A proxy's web page indicates an outage. A peer's undecodable response does not, because it would be repeated.
        return isinstance(error, _ProxyPageError)
    return isinstance(error, ConnectError | OutcomeUnknownError)


def is_from_peer(error: RequestRejectedError) -> bool:
    """Return whether a rejection comes from a peer, as opposed to a proxy."""
    return str(error.problem.get("type", "")).startswith(PROBLEM_TYPE_PREFIX)


def ignores_earlier_attempts(error: RequestRejectedError) -> bool:
    """Return whether a rejection precedes the lookup of the idempotency key, and so says nothing about other attempts.

    For example, the token may have been revoked after a peer had accepted the first attempt.
    """
    return error.status in ACCESS_STATUSES or error.kind in UNSUPPORTED_KINDS


class EndpointPool:
    """The ordered endpoints shared by all requests of a client."""

    def __init__(self, configured: tuple[str, ...]) -> None:
        self._configured = configured
        self._discovered: tuple[str, ...] = ()
        self.cluster = ""
        """The name of the cluster to which the discovered endpoints belong."""
        self.peer_addresses: frozenset[str] = frozenset()
        """The endpoints that are known to be a member's own address, and therefore lead to no other peer."""
        self.order = configured
        """All endpoints, in the order in which to try them."""
        self._preferred = ""
        """The leader's endpoint, or "". It stays first in `order` until it fails, even if other endpoints respond."""
        self.direct: tuple[str, ...] = ()
        """If the pool is for one shard, the endpoints that belong to it. The others have to forward its requests."""
        self.discovery_enabled = len(configured) > 1 and not any(urlsplit(url).path for url in configured)
        """Whether to learn the addresses of other members.

        A caller who configures a single endpoint wants only that peer. A URL with a path leads to a proxy or a socket.
        """

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The configured endpoints, followed by the discovered ones."""
        return self._configured + self._discovered

    def mark_healthy(self, endpoint: str) -> None:
        """Move an endpoint to the front, unless the endpoint that `prefer` has chosen is already there."""
        first = self.order[0]
        if first not in (endpoint, self._preferred) and endpoint in self.order:
            self.order = (endpoint, *(other for other in self.order if other != endpoint))

    def prefer(self, endpoint: str) -> None:
        """Try an endpoint first until it fails, even if other endpoints still answer earlier requests."""
        self._preferred = endpoint
        self.mark_healthy(endpoint)

    def mark_failed(self, endpoint: str) -> None:
        """Move an endpoint to the end, and stop preferring it."""
        if endpoint == self._preferred:
            self._preferred = ""
        if endpoint in self.order:
            self.order = (*(other for other in self.order if other != endpoint), endpoint)

    def set_direct(self, endpoints: Iterable[str]) -> None:
        """Set the endpoints of the pool's shard. With none, the discovered ones are kept, because they may return."""
        self.direct = tuple(dict.fromkeys(endpoints))[:MAX_DISCOVERED]
        if self.direct:
            self.update_members(self.direct)

    def update_members(self, members: Iterable[str]) -> None:
        """Replace the discovered endpoints with the addresses of the current cluster members.

        The client continues to try its current peer first. Addresses that the user configured are never dropped, but
        are tried last if they do not belong to a member.
        """
        members = tuple(members)[:MAX_DISCOVERED]
        self._discovered = tuple(member for member in members if member not in self._configured)
        known = [endpoint for endpoint in self.order if endpoint in self._configured or endpoint in self._discovered]
        new = [member for member in self._discovered if member not in known]
        current = known[:1]
        still_members = [endpoint for endpoint in known[1:] if endpoint in members]
        non_members = [endpoint for endpoint in known[1:] if endpoint not in members]
        self.order = (*current, *still_members, *new, *non_members)


class RequestAttempt(NamedTuple):
    """An instruction to wait for `pause_s`, then send the request to `endpoint` with a timeout of `timeout_s`."""

    endpoint: str
    pause_s: float
    timeout_s: float


@dataclass
class Failover:
    """The retry state of one request. The caller supplies all times, in monotonic seconds.

    Attributes:
        request: The request to send.
        pool: The peers to try. The caller replaces it when the shard map changes.
        deadline: Time at which to give up. Time spent in long polls extends it.
        connect_by: Earlier deadline that applies if all peers were tried and none was reachable.
        jitter: Returns a random number from 0 to 1, which varies the pauses between attempts.
    """

    request: ClientRequest
    pool: EndpointPool
    deadline: float
    connect_by: float
    jitter: Callable[[], float] = random.random
    in_doubt = ""
    """The reason why an attempt may have taken effect without a response, if there is one."""

    _shard_only_until: float | None = None
    """Until when only the peers of the request's shard are tried. See `DIRECT_RETRY_S`."""
    _sent_at = 0.0
    """When the latest attempt began, or 0 before the first."""
    _retry_at: dict[str, float] = field(default_factory=dict)
    """For each endpoint that has failed, the end of its backoff."""
    _failures: dict[str, int] = field(default_factory=dict)
    _has_reached_peer = False
    _last_error: QuorateError | None = None

    @property
    def is_retrying(self) -> bool:
        return bool(self._failures)

    def next_attempt(self, now: float) -> RequestAttempt:
        """Return which peer to try next and when, or raise an error if there is no time left to retry."""
        candidates = self._list_shard_candidates(now) if self.pool.direct else self.pool.order
        retry_at = self._retry_at
        if retry_at:  # Choose the first of the endpoints whose backoff ends soonest.
            endpoint = min(candidates, key=lambda peer: max(now, retry_at.get(peer, now)))
        else:
            endpoint = candidates[0]
        pause_s = max(0.0, retry_at.get(endpoint, now) - now)

        # Give up early, at `connect_by`, if no peer is reachable. One powered-off host could use up that time alone, so
        # the limit applies only once every candidate has been tried.
        are_all_unreachable = not self._has_reached_peer and self._failures.keys() >= set(candidates)
        give_up_at = min(self.deadline, self.connect_by) if are_all_unreachable else self.deadline
        needed_s = MIN_ATTEMPT_S if self._sent_at else 0.0  # Only a retry needs a minimum of time.
        if now + pause_s + needed_s >= give_up_at:
            raise self._final_error()

        self._sent_at = now + pause_s
        timeout_s = min(self._choose_timeout_s(endpoint), self.deadline - self._sent_at)
        return RequestAttempt(endpoint, pause_s, timeout_s + self.request.wait_s)

    def _choose_timeout_s(self, endpoint: str) -> float:
        """Return how long an endpoint may take to receive and answer the request, apart from a long poll.

        The base is `PEER_TIMEOUT_S`, or the request's own `peer_timeout_s` if that is shorter. A large body gets
        additional time, both for its upload and for the cluster to process it.
        """
        # A short `peer_timeout_s` doubles with each failure of the endpoint, because the whole cluster may be slow.
        doublings = min(self._failures.get(endpoint, 0), MAX_DOUBLINGS)
        timeout_s: float = min(PEER_TIMEOUT_S, (self.request.peer_timeout_s or PEER_TIMEOUT_S) * 2**doublings)
        # Large values (`transfer_bytes`) do not count here, because `HttpTransport._send_to` adds time for them.
        size_bytes = max(0, len(self.request.body) - self.request.transfer_bytes)
        timeout_s += size_bytes / MIN_UPLOAD_BYTES_PER_S
        # A busy cluster needs longer for a large batch, and sending the batch again would only add to its load.
        # The extra time applies only to a body that takes more than one second at this rate.
        if size_bytes > MIN_BATCH_BYTES_PER_S:
            timeout_s += min(MAX_BATCH_S, size_bytes / MIN_BATCH_BYTES_PER_S)
        return timeout_s

    def _list_shard_candidates(self, now: float) -> Sequence[str]:
        """Return the endpoints to choose from: the peers of the request's shard, or all endpoints if those have failed.

        Normally, each peer of the shard is tried once, and then the peers of other shards, which forward the request.
        But if a peer of the shard has answered with an error, the shard is reachable and may only be electing a leader.
        For `DIRECT_RETRY_S` after that answer, its peers are therefore retried even if they have failed.
        """
        candidates = [peer for peer in self.pool.order if peer in self.pool.direct]
        stays_with_shard = self._shard_only_until is not None and now < self._shard_only_until
        if not stays_with_shard:
            candidates = [peer for peer in candidates if peer not in self._failures]
        return candidates or self.pool.order

    def on_progress(self, duration_s: float) -> None:
        """Record time spent on a transfer, which extends the deadline unless the transfer keeps failing."""
        if sum(self._failures.values()) < MAX_FAILED_TRANSFERS:
            self.deadline += duration_s

    def on_unreachable(self, endpoint: str, reason: str, now: float) -> None:
        """Record a failure to connect. The request was definitely not sent."""
        # Do not overwrite another peer's error response, which is more informative.
        if self._last_error is None or isinstance(self._last_error, ConnectError):
            known = self.pool.endpoints
            advice = CONFIGURATION_ADVICE if known == DEFAULT_ENDPOINTS else ""
            detail = reason if len(known) == 1 else f"{endpoint}: {reason}"
            self._last_error = ConnectError(f"cannot connect to {', '.join(known)} ({detail}){advice}")
        self._back_off(endpoint, now, retry_after_s=0.0)

    def on_no_response(self, endpoint: str, reason: str, now: float) -> None:
        """Record that the request was sent, but the connection broke or timed out.

        The peer may have applied a write, so the request is in doubt from now on. A read has no effect, so it only
        records a connection error. In both cases, the endpoint is not tried again until its backoff has ended.
        """
        self._has_reached_peer = True
        polled_s = max(0.0, min(now - self._sent_at, self.request.wait_s))
        self.deadline += polled_s  # The time for which the peer was asked to wait does not count as a delay.
        if self.request.retry is not RetrySafety.READ_ONLY:
            self.in_doubt = f"{endpoint}: {reason}"
        # Do not overwrite another peer's error response, which is more informative than a timeout.
        elif self._last_error is None or isinstance(self._last_error, ConnectError):
            self._last_error = ConnectError(f"no response from {endpoint}: {reason}")
        self._back_off(endpoint, now, retry_after_s=0.0)

    def on_response(self, endpoint: str, response: ClientResponse, now: float) -> bool:
        """Record a peer's response, and return True if the request succeeded or False if it should be retried.

        Raise an exception if the peer rejected the request and a retry would not help.
        """
        self._has_reached_peer = True
        if response.is_success:
            self.pool.mark_healthy(endpoint)
            return True
        is_peer_error = response.is_peer_error
        # The shard is reachable and may only be electing a leader, so the retries stay with its peers for a while.
        if is_peer_error and self._shard_only_until is None and endpoint in self.pool.direct:
            self._shard_only_until = now + DIRECT_RETRY_S
        # The request may have been applied. A proxy may have forwarded it before it reported a server error.
        if response.status in UNKNOWN_STATUSES or (response.status >= 500 and not is_peer_error):
            self.on_no_response(endpoint, response.to_error().detail, now)
            # That call has set a backoff for the endpoint, which a `Retry-After` header may extend.
            self._retry_at[endpoint] = max(self._retry_at[endpoint], now + response.retry_after_s)
            return False
        if response.status in TRANSIENT_STATUSES or response.to_error().kind == WRONG_CLUSTER:
            self._last_error = response.to_error()
            self._back_off(endpoint, now, response.retry_after_s)
            return False
        if not is_peer_error:
            self.pool.mark_failed(endpoint)
            raise self._proxy_error(endpoint, response)
        self.pool.mark_healthy(endpoint)
        if self.in_doubt and self._may_hide_success(response):
            raise self._rejected_retry_error(response)
        raise response.to_error()

    def _may_hide_success(self, response: ClientResponse) -> bool:
        """Return whether a peer could reject this retry although an earlier, unanswered attempt has succeeded."""
        # If the first attempt of a write that is not idempotent has succeeded, its retry may conflict with the result,
        # or find that the object is already deleted.
        is_conflict = response.status in (HTTPStatus.CONFLICT, HTTPStatus.PRECONDITION_FAILED)
        is_deleted = response.status == HTTPStatus.NOT_FOUND and self.request.method == "DELETE"
        if (is_conflict or is_deleted) and self.request.retry is RetrySafety.NOT_IDEMPOTENT:
            return True
        return ignores_earlier_attempts(response.to_error())

    def closed_error(self) -> QuorateError:
        """Return the error for a request that was interrupted because the client was closed."""
        if self.in_doubt:
            return OutcomeUnknownError(
                "the client was closed during a request, which may have been applied; retrying with the same "
                "idempotency key is safe"
            )
        return ConnectError("the client was closed while waiting for a response")

    def _rejected_retry_error(self, response: ClientResponse) -> OutcomeUnknownError:
        return OutcomeUnknownError(
            f"an earlier attempt may have succeeded ({self.in_doubt}); the retry was rejected: {response.to_error()}"
        )

    def _proxy_error(self, endpoint: str, response: ClientResponse) -> QuorateError:
        """Return the error for a response with a status below 500 that came from a proxy instead of a peer.

        A redirect or a web page does not show whether the proxy has forwarded a write, so its outcome is unknown.
        """
        if response.status < 400:
            message = (
                f"invalid response to {self.request.method} {self.request.path}: {endpoint} sent a redirect or a web "
                f"page (HTTP {response.status}); check that the endpoint leads to a Quorate peer"
            )
            is_read = self.request.retry is RetrySafety.READ_ONLY
            return _ProxyPageError(message) if is_read else OutcomeUnknownError(message)
        if self.in_doubt:  # unlike a peer, a proxy does not know whether the earlier attempt was applied
            return self._rejected_retry_error(response)
        return response.to_error()

    def _back_off(self, endpoint: str, now: float, retry_after_s: float) -> None:
        """Count a failure of an endpoint, move it to the end of the pool, and set the time of its earliest retry.

        The pause doubles with each failure up to `MAX_BACKOFF_S`, and a random 50 to 100 percent of it applies. It is
        never shorter than `retry_after_s`, the value of the peer's `Retry-After` header.
        """
        self.pool.mark_failed(endpoint)
        earlier_failures = self._failures.get(endpoint, 0)
        self._failures[endpoint] = earlier_failures + 1
        pause_s = min(MAX_BACKOFF_S, INITIAL_BACKOFF_S * 2 ** min(earlier_failures, MAX_DOUBLINGS))
        jitter = self.jitter()  # A random number between 0 and 1.
        # Clients that were rejected together must not all return at the same moment.
        spread_s = jitter * min(retry_after_s / 2, MAX_BACKOFF_S)
        self._retry_at[endpoint] = now + max(retry_after_s + spread_s, pause_s * (1 + jitter) / 2)

    def _final_error(self) -> QuorateError:
        """Return the error for a request whose time has run out."""
        if self.in_doubt:
            return OutcomeUnknownError(
                f"the request timed out and may have been applied ({self.in_doubt}); retrying with the "
                "same idempotency key is safe"
            )
        if self._last_error is None:
            return ConnectError(f"timed out before contacting {', '.join(self.pool.endpoints)}")
        # Raising the stored error would create a reference cycle through its traceback, which keeps the request.
        return copy.copy(self._last_error)
