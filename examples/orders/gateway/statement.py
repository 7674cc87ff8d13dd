"""Totals of charges and refunds."""

from collections.abc import Iterable
from typing import Literal, TypedDict
from zlib import crc32


class Sales(TypedDict):
    """The number of charges and refunds, and their sums in cents."""

    charges: int
    charged: int
    refunds: int
    refunded: int


NO_SALES: Sales = {"charges": 0, "charged": 0, "refunds": 0, "refunded": 0}


def part_of(order: str, of: int) -> int:
    """Return the index of the shard that an order belongs to. `of` is the number of shards."""
    return crc32(order.encode()) % of


def single_transfer(transfer: Literal["charge", "refund"], cents: int) -> Sales:
    """Return the totals for a single charge or refund."""
    if transfer == "charge":
        return {"charges": 1, "charged": cents, "refunds": 0, "refunded": 0}
    return {"charges": 0, "charged": 0, "refunds": 1, "refunded": cents}


def add(parts: Iterable[Sales]) -> Sales:
    total: Sales = NO_SALES
    for part in parts:
        total = {
            "charges": total["charges"] + part["charges"],
            "charged": total["charged"] + part["charged"],
            "refunds": total["refunds"] + part["refunds"],
            "refunded": total["refunded"] + part["refunded"],
        }
    return total
