"""The `quorate init` command, which writes the files of a minimal project."""

import os
from pathlib import Path

import click

from quorate.cli.common.errors import CommandError
from quorate.cli.common.help import examples

HANDLER = """\
from datetime import timedelta
from decimal import Decimal

import quorate

approval = quorate.Signal("approval", bool)


@quorate.workflow("shop.checkout")
def checkout(price: Decimal, quantity: int) -> Decimal:
    amount = total(price, quantity)
    if amount > 1000 and not approval.get(timeout=timedelta(days=3)):
        raise quorate.Fail("the order was rejected")
    charge(amount)
    return amount


@quorate.task("shop.total", retry=quorate.Retry(max=3), timeout=30)
def total(price: Decimal, quantity: int) -> Decimal:
    return price * quantity


@quorate.task("shop.charge", retry=quorate.Retry(max=3))
def charge(amount: Decimal) -> None:
    print(f"Charging {amount} with the idempotency key {quorate.current().call_id}")
"""

CLUSTER = """\
cluster: shop
modules: [shop]
peers:
  - {id: a, raft: "127.0.0.1:7101", http: "127.0.0.1:8101", data: data/a}
  - {id: b, raft: "127.0.0.1:7102", http: "127.0.0.1:8102", data: data/b}
  - {id: c, raft: "127.0.0.1:7103", http: "127.0.0.1:8103", data: data/c}
"""

TEST = """\
from decimal import Decimal

import pytest
import shop

from quorate.testing import Cluster


@pytest.mark.quorate(crash_everywhere=True)
def test_approved_order_survives_any_crash(cluster: Cluster) -> None:
    cluster.register(shop)
    handle = shop.checkout.submit(price=Decimal(500), quantity=3)
    cluster.run(2 * 24 * 3600)  # two virtual days
    handle.signal(shop.approval, True)
    assert handle.result() == 1500
"""

FILES = {"shop.py": HANDLER, "cluster.yaml": CLUSTER, "test_shop.py": TEST}

NEXT_STEPS = """
Start a development cluster, then start a workflow from a second terminal:

  quorate dev shop
  quorate submit shop.checkout price=19.99 quantity=3 --wait

To run the test, use `pip install pytest` and then `pytest`.
To start three peers instead of the development cluster, use `quorate up cluster.yaml`."""


@click.command(epilog=examples("init"))
def init() -> None:
    """Create a workflow, a cluster file and a test.

    The command writes shop.py, cluster.yaml and test_shop.py in the current directory. If one of them exists, it writes
    nothing.
    """
    if existing := [name for name in FILES if os.path.lexists(name)]:
        hint = "No files were written. Run `quorate init` in an empty directory."
        raise CommandError(f"refusing to overwrite {', '.join(existing)}", hint)
    for name, text in FILES.items():
        with Path(name).open("x", encoding="utf-8") as file:
            file.write(text)
        click.echo(f"Created {name}")
    click.echo(NEXT_STEPS)
