"""Tests for the invariants of the simulated services."""

from examples.orders.partners import Partners
from examples.orders.services import Request
from examples.orders.shop import Order


def create_partners(*, check_keys: bool = True) -> Partners:
    partners = Partners([Order("1", "sell", "France", 3, 100)], 0, check_keys=check_keys)
    partners.obstacles["1"] = ""
    return partners


def send(partners: Partners, action: str, fence: int) -> tuple[str, int]:
    record, status = partners.handle(Request(action, "1", 3, "France", "", fence, "task", 1, "a"), 10.0)
    return record.outcome, status


def test_repeated_request_gets_the_first_record_and_stale_request_is_rejected() -> None:
    partners = create_partners()
    outcomes = [send(partners, "warehouse.reserve", fence) for fence in (1, 3, 2)]
    assert outcomes == [("applied", 200), ("repeated", 200), ("stale", 409)]
    assert partners.records[0].id == partners.records[1].id
    assert partners.stock["France"] == 0


def test_compensation_that_overtakes_its_step_blocks_it() -> None:
    partners = create_partners()
    assert send(partners, "warehouse.put_back", 2) == ("nothing to undo", 200)
    assert send(partners, "warehouse.reserve", 3) == ("stale", 409)
    assert partners.stock == partners.opening_stock


def test_refusal_is_repeated() -> None:
    partners = create_partners()
    partners.obstacles["1"] = "carrier.ship"
    assert [send(partners, "carrier.ship", fence) for fence in (1, 2)] == [("refused", 422), ("repeated", 422)]


def test_bank_that_ignores_idempotency_keys_charges_twice() -> None:
    partners = create_partners(check_keys=False)
    assert [send(partners, "bank.charge", fence) for fence in (1, 2)] == [("applied", 200)] * 2


def test_outage_affects_only_the_bank() -> None:
    partners = create_partners()
    partners.outage = (9.0, 11.0)
    assert [send(partners, action, 1) for action in ("bank.charge", "carrier.ship")] == [
        ("outage", 503),
        ("applied", 200),
    ]
