"""The shop's side of the gateway: one request, one answer or one named error.

Law: after `GatewayDown` the money may have moved or not; asking again under the same key is the way to find out, and
safe. After `PaymentRefused` it surely has not, and asking again changes nothing.
"""

import http.client
import json
from typing import Any

from examples.orders.gateway.statement import NO_SALES, Sales

TIMEOUT_S = 1.0


class GatewayDown(Exception):
    """No answer, or one that says try again."""


class PaymentRefused(Exception):
    """The gateway understood and said no."""


def request_payment(address: str, path: str, order: str, cents: int, because: str) -> str:
    """The receipt. `address`: host:port; `path`: /charges, /refunds or /voids. Order number and path are the key.

    Raises:
        GatewayDown: 5xx, connection lost, or nothing heard for `PATIENCE_S`.
        PaymentRefused: any other status.
    """
    body = json.dumps({"order": order, "cents": cents, "because": because})
    headers = {"Content-Type": "application/json", "Idempotency-Key": f"{order}{path}"}
    return str(_request(address, "POST", path, body, headers)["receipt"])


def fetch_statement(address: str, part: int, of: int) -> Sales:
    """What the gateway has charged and given back, for one of so many parts of the orders.

    Raises:
        GatewayDown: as `request_payment`.
    """
    told = _request(address, "GET", f"/statement?part={part}&of={of}", "", {})
    return {name: int(told[name]) for name in NO_SALES}  # type: ignore[return-value]  # exactly the names of Sales


def _request(address: str, method: str, path: str, body: str, headers: dict[str, str]) -> dict[str, Any]:
    host, _, port = address.rpartition(":")
    connection = http.client.HTTPConnection(host, int(port), timeout=TIMEOUT_S)
    try:
        connection.request(method, path, body, headers)
        answer = connection.getresponse()
        text = answer.read()
    except (OSError, http.client.HTTPException) as error:
        raise GatewayDown(f"{path}: {type(error).__name__}: {error}") from error
    finally:
        connection.close()
    if answer.status >= 500:
        raise GatewayDown(f"{path}: {answer.status}")
    if answer.status not in (200, 201):
        raise PaymentRefused(f"{path}: {answer.status} {text[:200]!r}")
    told: dict[str, Any] = json.loads(text)
    return told
