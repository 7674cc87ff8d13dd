"""Pass decimals, dates and dataclasses to a handler and get them back.

Run with `python -m examples.guide.typed examples/guide/cluster.yaml a`.
"""

import sys
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from fractions import Fraction

import quorate

quorate.register_type(Fraction, encode=str, decode=Fraction)


@dataclass
class Invoice:
    total: Decimal
    due: date


@quorate.task("guide.bill")
def bill(price: Decimal, count: int, sent: date) -> Invoice:
    return Invoice(price * count, sent + timedelta(days=14))


@quorate.task("guide.halve")
def halve(share: Fraction) -> Fraction:
    return share / 2


HANDLERS: list[quorate.TaskFunction[..., object]] = [bill, halve]


def run(client: quorate.Client) -> list[object]:
    invoice = client.submit(bill, Decimal("19.99"), 3, date(2030, 1, 1)).result(timeout=30)
    return [invoice, client.run(halve, Fraction(1, 3))]


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, HANDLERS) as peer, quorate.Client([peer.url]) as client:
        for result in run(client):
            print(repr(result))


if __name__ == "__main__":
    main()
