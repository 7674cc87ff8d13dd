"""The HTTP client through which the shop calls its bank, warehouse, carrier and office."""

import os

import msgspec
import urllib3

import quorate

URL_VARIABLE, PEER_VARIABLE = "ORDERS_SERVICES", "ORDERS_PEER"
BANK_TIMEOUT_S, TIMEOUT_S = 1.0, 30.0

_pool = urllib3.PoolManager(maxsize=64, retries=False)


class Unavailable(Exception):
    """A request failed with an unknown outcome. Repeating it is safe."""


class Request(msgspec.Struct, frozen=True):
    """A request to a service. The action and the order number together are its idempotency key."""

    action: str
    order: str
    amount: int
    """Cents for the bank, and otherwise units of goods."""
    country: str
    after: str
    """The ID of the record that the order's previous step created."""
    fence: int
    # Only the audit reads the remaining fields.
    task: str
    attempt: int
    peer: str


def call(action: str, order: str, amount: int = 0, country: str = "", after: str = "") -> str:
    """Perform an action, such as `bank.charge`, and return the ID of the record that the service created.

    Raises:
        quorate.Fail: The service refused, for example because the goods are sold out.
        Unavailable: The service failed or did not respond.
    """
    context, peer = quorate.current(), os.environ.get(PEER_VARIABLE, "")
    request = Request(action, order, amount, country, after, context.raw_fence, context.task, context.attempt, peer)
    status, text = send(request)
    if status == 422:
        raise quorate.Fail(f"{action} was refused")
    if status != 200:
        raise Unavailable(f"{action} returned {status}")
    return text


def send(request: Request) -> tuple[int, str]:
    """Return the status and the body of the response. Tests replace this function."""
    timeout_s = BANK_TIMEOUT_S if request.action.startswith("bank.") else TIMEOUT_S
    try:
        response = _pool.request("POST", os.environ[URL_VARIABLE], body=msgspec.json.encode(request), timeout=timeout_s)
    except urllib3.exceptions.HTTPError as error:
        raise Unavailable(f"{request.action}: {error}") from None
    return response.status, response.data.decode()
