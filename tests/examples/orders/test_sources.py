"""Tests for generating orders and for reading the "Online Retail" CSV file."""

from collections import Counter
from pathlib import Path

import pytest

from examples.orders.shop import Order
from examples.orders.sources import VIP_PRIORITY, generate, read_retail

PER_INVOICE = "InvoiceNo,InvoiceDate,CustomerID,Country,Quantity,UnitPrice"
PER_ITEM = "InvoiceNo,StockCode,Description,Quantity,InvoiceDate,UnitPrice,CustomerID,Country"
DATE = "12/1/2010 8:26"


def read(directory: Path, heading: str, *rows: str) -> tuple[list[Order], Counter[str]]:
    path = directory / "retail.csv"
    path.write_text("\n".join((heading, *rows)) + "\n", encoding="latin-1")
    return read_retail(path)


def test_generated_orders_depend_only_on_the_seed_and_include_every_case() -> None:
    orders = generate(400, 1)
    assert orders == generate(400, 1) != generate(400, 2)
    assert len(orders) > len(set(orders)) == len({order.number for order in orders}) == 400
    assert {order.kind for order in orders} == {"sell", "take_back", "write_off"}
    assert any(order.priority for order in orders)
    assert any(order.kind == "sell" and not order.cents for order in orders)


@pytest.mark.parametrize(
    ("row", "order"),
    [
        (f"1,{DATE},17850,France,40,3.91", Order("1", "sell", "France", 40, 15_640, VIP_PRIORITY)),
        (f"1,{DATE},(blank),France,1,0.125", Order("1", "sell", "France", 1, 13)),
        (f"1,{DATE},,,56,0", Order("1", "sell", "Unspecified", 56, 0)),
        (f"c1,{DATE},nan,France,-2,27.5", Order("C1", "take_back", "France", 2, 5_500)),
        (f"1,{DATE},,France,-10,0", Order("1", "write_off", "France", 10, 0)),
    ],
)
def test_invoice_becomes_an_order(tmp_path: Path, row: str, order: Order) -> None:
    assert read(tmp_path, PER_INVOICE, row)[0] == [order]


def test_invoice_split_over_two_rows_becomes_one_order_that_is_submitted_twice(tmp_path: Path) -> None:
    orders, _ = read(tmp_path, PER_INVOICE, f"1,{DATE},,France,81,2", "1,12/1/2010 8:27,,France,12,3")
    assert orders == [Order("1", "sell", "France", 93, 19_800)] * 2


def test_duplicate_row_resubmits_the_order_without_doubling_its_quantity(tmp_path: Path) -> None:
    orders, _ = read(tmp_path, PER_INVOICE, *[f"1,{DATE},,France,81,2"] * 2)
    assert [order.quantity for order in orders] == [81, 81]


@pytest.mark.parametrize(
    ("number", "amounts"), [("A1", "1,-11.06"), ("1", "-4,3.91"), ("C1", "4,3.91"), ("1", "0,3.91"), ("1", "4,-3.91")]
)
def test_accounting_entry_or_contradictory_invoice_is_counted(tmp_path: Path, number: str, amounts: str) -> None:
    orders, notes = read(tmp_path, PER_INVOICE, f"{number},{DATE},17850,France,{amounts}")
    assert (orders, notes.total()) == ([], 1)


@pytest.mark.parametrize("row", [f"2,{DATE},,France,many,1", f"2,{DATE},,France,4,NaN", "2", f",{DATE},,France,4,1"])
def test_unreadable_row_is_skipped_and_reported_with_its_line_number(tmp_path: Path, row: str) -> None:
    orders, notes = read(tmp_path, PER_INVOICE, f"1,{DATE},17850,France,4,3.91", row)
    assert [order.number for order in orders] == ["1"]
    assert notes == {"unreadable rows were skipped, the first in line 3": 1}


def test_item_rows_are_summed_per_invoice_even_if_they_are_identical(tmp_path: Path) -> None:
    orders, _ = read(
        tmp_path,
        PER_ITEM,
        f"1,85123A,HOLDER,6,{DATE},2.55,17850.0,France",
        f"2,22633,WARMER \xa31,1,{DATE},0.1,13047,France",
        *[f"1,71053,LANTERN,6,{DATE},3.39,17850.0,France"] * 2,
    )
    assert [(order.number, order.quantity, order.cents) for order in orders] == [("1", 18, 5_598), ("2", 1, 10)]


def test_customers_who_spend_most_are_vips(tmp_path: Path) -> None:
    orders, _ = read(tmp_path, PER_INVOICE, *(f"{n},{DATE},{n},France,1,{n}" for n in range(100, 200)))
    assert [order.number for order in orders if order.priority] == ["198", "199"]


def test_error_for_csv_with_wrong_header_names_missing_columns(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match=r"InvoiceNo.*UnitPrice"):
        read(tmp_path, "a,b", "1,2")
