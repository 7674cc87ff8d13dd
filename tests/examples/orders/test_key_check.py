"""Show with a real gateway process that idempotency keys prevent double charges."""

import http.client
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import pytest

from examples.orders.checks.books import Books, CheckResult
from examples.orders.checks.effects import money_moved_once
from examples.orders.gateway.client import GatewayDown, request_payment
from examples.orders.gateway.ledger import LedgerOutcome, read_ledger
from examples.orders.order import Order
from examples.orders.processes import STOP_TIMEOUT_S, child_environment, gateway_command
from quorate.launcher import ProcessLauncher
from quorate.netsim.live.network.ports import free_ports
from tests.examples.orders.records import balanced_books
from tests.polling import eventually

ORDERS = tuple(Order(str(number), "2011-01-04T09:00", None, "France", 1, 100 + number) for number in range(400))


def pay_until_answered(address: str, order: Order) -> str:
    while True:
        try:
            return request_payment(address, "/charges", order.number, order.amount_cents, previous_id="")
        except GatewayDown:
            continue


def is_live(port: int) -> bool:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=1)
    try:
        connection.request("GET", "/livez")
        return connection.getresponse().status == 200
    except OSError:
        return False
    finally:
        connection.close()


def books_after_paying(directory: Path, *, key_check: bool) -> tuple[CheckResult, Books]:
    (port,) = free_ports(1)
    ledger = directory / "ledger.ndjson"
    with ProcessLauncher(directory / "logs", grace_s=STOP_TIMEOUT_S) as processes:
        processes.start(
            "gateway", gateway_command(port, ledger, seed=5, key_check=key_check), env=child_environment({})
        )
        eventually(lambda: is_live(port), within_s=20, what="the gateway answers")
        with ThreadPoolExecutor(32) as pool:
            list(pool.map(lambda order: pay_until_answered(f"127.0.0.1:{port}", order), ORDERS))
    books = msgspec.structs.replace(balanced_books(), orders=ORDERS, ledger=tuple(read_ledger(ledger)))
    return money_moved_once(books), books


@pytest.mark.slow
def test_every_order_is_charged_once_when_gateway_checks_idempotency_keys(tmp_path: Path) -> None:
    finding, books = books_after_paying(tmp_path, key_check=True)
    assert finding.ok, finding.detail
    assert sum(line.outcome is LedgerOutcome.REPEATED for line in books.ledger) > 0


@pytest.mark.slow
def test_audit_detects_double_charges_when_gateway_ignores_idempotency_keys(tmp_path: Path) -> None:
    finding, _ = books_after_paying(tmp_path, key_check=False)
    assert not finding.ok
    assert "charge made" in finding.detail
