"""Decides whether a row that the cluster has not accepted is tried again, and when."""

from http import HTTPStatus

import msgspec

from quorate.api.endpoint import PROBLEM_TYPE_PREFIX
from quorate.client.protocol.failover import TRANSIENT_STATUSES, WRONG_CLUSTER, is_from_peer
from quorate.client.transactional.rows import Row
from quorate.conversion.plain import encode_json
from quorate.errors import ConnectError, OutcomeUnknownError, QuorateError, RequestRejectedError, make_rejection_error

REQUEST_ERRORS = (ConnectError, OutcomeUnknownError, RequestRejectedError)
ROW_ERRORS = (ValueError, TypeError, LookupError, RecursionError, msgspec.DecodeError)
"""What this process raises for a row that it cannot decode or encode, such as a damaged one."""
SEND_ERRORS = (*REQUEST_ERRORS, *ROW_ERRORS)
FIRST_PAUSE_MS = 100
MAX_PAUSE_MS = 30_000
DEPLOY_GRACE_MS = 3_600_000
"""How long a row is retried if only the code or the configuration of the peers keeps them from accepting it."""


def make_problem(status: int, kind: str, field: str, detail: str) -> RequestRejectedError:
    return make_rejection_error(status, {"type": PROBLEM_TYPE_PREFIX + kind, "field": field, "detail": detail})


def to_request_error(error: Exception) -> QuorateError:
    """Return the error of a request unchanged, and convert any other into a rejection of the row.

    A local error, such as that of a damaged row, becomes a 400 rejection. It then counts against this row alone,
    instead of ending the round as an outage.
    """
    if isinstance(error, REQUEST_ERRORS):
        return error
    detail = f"the relay cannot send the submission: {error!r:.200}"
    return make_problem(HTTPStatus.BAD_REQUEST, "malformed", "", detail)


def encode_problem(error: QuorateError) -> str:
    """Return the value of `Row.error`."""
    if not isinstance(error, RequestRejectedError):
        error = make_problem(HTTPStatus.SERVICE_UNAVAILABLE, "unavailable", "", str(error))
    return encode_json({**error.problem, "status": int(error.status)}).decode()


def affects_all_rows(error: QuorateError) -> bool:
    """Return whether an error says nothing about the row, so that other rows would fail as well."""
    if not isinstance(error, RequestRejectedError):
        return True
    return error.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.SERVICE_UNAVAILABLE) or error.kind == WRONG_CLUSTER


def is_transient(error: QuorateError) -> bool:
    """Return whether the fault lies with the cluster, the credentials or a proxy, so the same row may succeed later."""
    if not isinstance(error, RequestRejectedError) or affects_all_rows(error):
        return True
    # A proxy's rejection says nothing about the row, unless it is a 413, which means that the row is too large.
    if not is_from_peer(error):
        return error.status != HTTPStatus.REQUEST_ENTITY_TOO_LARGE
    # A 403 counts as transient, because an operator can still grant the missing permission.
    return error.status in TRANSIENT_STATUSES or error.status == HTTPStatus.FORBIDDEN


def is_unknown_handler(error: RequestRejectedError) -> bool:
    return error.kind == "unknown_handler" or (error.kind == "bad_field" and error.field.endswith("handler"))


def plan_retry_ms(row: Row, error: QuorateError, now_ms: int) -> int | None:
    """Return the time of the next attempt, or None if the rejection is final."""
    doublings = min(row.attempts, 16)  # The limit only keeps the power small. `MAX_PAUSE_MS` is reached sooner.
    pause_ms: int = min(FIRST_PAUSE_MS * 2**doublings, MAX_PAUSE_MS)
    retry_at_ms = now_ms + pause_ms
    if not isinstance(error, RequestRejectedError) or is_transient(error):
        return retry_at_ms
    if is_unknown_handler(error):
        return retry_at_ms  # The row waits, however long it takes to deploy the handler to the peers.
    # The application validated the request when it wrote the row. A 400 therefore suggests that the peers run another
    # version, or lack something that the request refers to, which a deploy in progress may still fix.
    if error.status == HTTPStatus.BAD_REQUEST and now_ms < row.created_ms + DEPLOY_GRACE_MS:
        return retry_at_ms
    return None
