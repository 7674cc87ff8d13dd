"""The HTTP client that handlers use to call the payment gateway."""

import http.client
import json
from typing import Any

from examples.orders.gateway.statement import NO_SALES, Sales

TIMEOUT_S = 1.0
STATEMENT_TIMEOUT_S = 30.0
"""A statement reads the whole ledger, and the requests for all shards wait behind each other."""


class GatewayDown(Exception):
    """The request failed with an unknown outcome. Retrying with the same idempotency key is safe."""


class PaymentRefused(Exception):
    """The gateway definitely rejected the request. Retrying will not help."""


def request_payment(address: str, path: str, order: str, cents: int, previous_id: str) -> str:
    """Post to `/charges`, `/refunds` or `/voids` and return the receipt.

    The order number and the path form the idempotency key.

    Raises:
        GatewayDown: The gateway returned 5xx, dropped the connection or timed out.
        PaymentRefused: The gateway returned any other error.
    """
    body = json.dumps({"order": order, "cents": cents, "previous_id": previous_id})
    headers = {"Content-Type": "application/json", "Idempotency-Key": f"{order}{path}"}
    return str(_request(address, "POST", path, body, headers)["receipt"])


def fetch_statement(address: str, part: int, of: int) -> Sales:
    """Return the total charges and refunds of one shard of the orders.

    `part` is its index and `of` the shard count.
    """
    data = _request(address, "GET", f"/statement?part={part}&of={of}", "", {}, STATEMENT_TIMEOUT_S)
    return {name: int(data[name]) for name in NO_SALES}  # type: ignore[return-value]  # These are the keys of Sales.


def _request(
    address: str, method: str, path: str, body: str, headers: dict[str, str], timeout_s: float = TIMEOUT_S
) -> dict[str, Any]:
    host, _, port = address.rpartition(":")
    connection = http.client.HTTPConnection(host, int(port), timeout=timeout_s)
    try:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        text = response.read()
    except (OSError, http.client.HTTPException) as error:
        raise GatewayDown(f"{path}: {type(error).__name__}: {error}") from error
    finally:
        connection.close()
    if response.status >= 500:
        raise GatewayDown(f"{path}: {response.status}")
    if response.status not in (200, 201):
        raise PaymentRefused(f"{path}: {response.status} {text[:200]!r}")
    data: dict[str, Any] = json.loads(text)
    return data
