"""Tests for idempotency and fencing in the demo's inventory, shipping and report databases."""

import sqlite3
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from examples.orders.order import Step
from examples.orders.shop.fenced_store import StaleFenceError
from examples.orders.shop.inventory import Inventory, NoSuchWarehouse, SoldOut
from examples.orders.shop.reports import Reports
from examples.orders.shop.shipping import Shipping, Undeliverable


@pytest.fixture
def inventory(tmp_path: Path) -> Iterator[Inventory]:
    inventory = Inventory(tmp_path / "inventory.sqlite")
    inventory.initialize({"France": 100}, sold_out=["gone"])
    yield inventory
    inventory.close()


@pytest.fixture
def shipping(tmp_path: Path) -> Iterator[Shipping]:
    shipping = Shipping(tmp_path / "shipping.sqlite")
    yield shipping
    shipping.close()


def test_stock_movement_is_idempotent(inventory: Inventory) -> None:
    first = inventory.move(Step.RESERVE, "1", "France", -10, "receipt", fence=1)
    again = inventory.move(Step.RESERVE, "1", "France", -10, "receipt", fence=2)
    assert first == again
    assert inventory.stock() == {"France": 90}
    assert len(inventory.movements()) == 1


def test_stale_fencing_token_cannot_move_stock(inventory: Inventory) -> None:
    with pytest.raises(NoSuchWarehouse):
        inventory.move(Step.RESERVE, "1", "Atlantis", -10, "", fence=2)
    inventory.move(Step.RESERVE, "2", "France", -10, "", fence=5)
    with pytest.raises(StaleFenceError, match="fence 4, but 5"):
        inventory.move(Step.RESERVE, "2", "France", -10, "", fence=4)
    assert inventory.stock() == {"France": 90}


def test_stock_movement_for_unknown_warehouse_is_rejected(inventory: Inventory) -> None:
    with pytest.raises(NoSuchWarehouse, match="Atlantis"):
        inventory.move(Step.RESERVE, "1", "Atlantis", -10, "", fence=1)
    assert (inventory.stock(), inventory.movements()) == ({"France": 100}, [])


def test_stock_cannot_become_negative(inventory: Inventory) -> None:
    with pytest.raises(sqlite3.IntegrityError):
        inventory.move(Step.RESERVE, "1", "France", -101, "", fence=1)
    assert (inventory.stock(), inventory.movements()) == ({"France": 100}, [])


def test_concurrent_database_connections_reserve_stock_once_per_order(inventory: Inventory, tmp_path: Path) -> None:
    other = Inventory(tmp_path / "inventory.sqlite")
    with ThreadPoolExecutor(8) as pool:
        moves = [
            pool.submit(store.move, Step.RESERVE, str(number), "France", -1, "", 1)
            for number in range(50)
            for store in (inventory, other)
        ]
        assert len({move.result() for move in moves}) == 50
    other.close()
    assert inventory.stock() == {"France": 50}


def test_shipping_is_idempotent(shipping: Shipping) -> None:
    first = shipping.send(Step.SHIP, "1", "France", "movement-1", fence=1)
    again = shipping.send(Step.SHIP, "1", "France", "movement-1", fence=2)
    assert first == again
    assert [(parcel.id, parcel.previous_id) for parcel in shipping.parcels()] == [(first, "movement-1")]


def test_stale_fencing_token_cannot_ship(shipping: Shipping) -> None:
    shipping.send(Step.SHIP, "1", "France", "", fence=2)
    with pytest.raises(StaleFenceError):
        shipping.send(Step.SHIP, "1", "France", "", fence=1)
    assert len(shipping.parcels()) == 1


def test_sold_out_order_fails_permanently(inventory: Inventory) -> None:
    with pytest.raises(SoldOut, match="gone"):
        inventory.move(Step.RESERVE, "gone", "France", -10, "", fence=1)
    assert (inventory.stock(), inventory.movements()) == ({"France": 100}, [])


def test_stock_reservation_is_undone_only_once_and_cannot_be_made_again_afterwards(inventory: Inventory) -> None:
    inventory.move(Step.RESERVE, "1", "France", -10, "receipt", fence=1)
    back = inventory.undo(Step.PUT_BACK, Step.RESERVE, "1", "France", 10, "movement-1", fence=2)
    assert inventory.undo(Step.PUT_BACK, Step.RESERVE, "1", "France", 10, "movement-1", fence=3) == back
    with pytest.raises(StaleFenceError):
        inventory.move(Step.RESERVE, "1", "France", -10, "receipt", fence=9)
    assert inventory.stock() == {"France": 100}
    assert [movement.change for movement in inventory.movements()] == [-10, 10]


def test_compensation_arriving_before_its_stock_reservation_prevents_that_reservation(inventory: Inventory) -> None:
    assert inventory.undo(Step.PUT_BACK, Step.RESERVE, "1", "France", 10, "", fence=2) == ""
    with pytest.raises(StaleFenceError):
        inventory.move(Step.RESERVE, "1", "France", -10, "receipt", fence=1)
    assert (inventory.stock(), inventory.movements()) == ({"France": 100}, [])


def test_shipped_parcel_can_be_recalled_after_nobody_signs_for_its_delivery(shipping: Shipping) -> None:
    shipping.initialize([("1", Step.SIGN)])
    sent = shipping.send(Step.SHIP, "1", "France", "movement-1", fence=1)
    with pytest.raises(Undeliverable, match="sign"):
        shipping.send(Step.SIGN, "1", "France", sent, fence=2)
    shipping.undo(Step.RECALL, Step.SHIP, "1", "France", sent, fence=3)
    assert [parcel.step for parcel in shipping.parcels()] == [Step.SHIP, Step.RECALL]


def test_filing_a_report_is_idempotent_and_rejects_stale_fencing_token(tmp_path: Path) -> None:
    reports = Reports(tmp_path / "reports.sqlite")
    reports.file("task", 3, fence=2)
    reports.file("task", 4, fence=5)
    with pytest.raises(StaleFenceError):
        reports.file("task", 5, fence=4)
    assert [(report.task, report.parcels) for report in reports.all()] == [("task", 3)]
    reports.close()
