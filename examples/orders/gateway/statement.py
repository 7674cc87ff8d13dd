"""The day's sales: how much was charged and given back, by part of the orders and altogether."""

from collections.abc import Iterable
from typing import Literal, TypedDict
from zlib import crc32


class Sales(TypedDict):
    """Sums in cents."""

    charges: int
    charged: int
    refunds: int
    refunded: int


NO_SALES: Sales = {"charges": 0, "charged": 0, "refunds": 0, "refunded": 0}


def part_of(order: str, of: int) -> int:
    """Which of so many parts an order belongs to."""
    return crc32(order.encode()) % of


def single_transfer(motion: Literal["charge", "refund"], cents: int) -> Sales:
    """A single one."""
    if motion == "charge":
        return {"charges": 1, "charged": cents, "refunds": 0, "refunded": 0}
    return {"charges": 0, "charged": 0, "refunds": 1, "refunded": cents}


def add(parts: Iterable[Sales]) -> Sales:
    total = NO_SALES
    for part in parts:
        total = {
            "charges": total["charges"] + part["charges"],
            "charged": total["charged"] + part["charged"],
            "refunds": total["refunds"] + part["refunds"],
            "refunded": total["refunded"] + part["refunded"],
        }
    return total
