"""The `quorate init` command, which writes the files of a minimal project."""

import os
from pathlib import Path

import click

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples

HANDLER = """\
from decimal import Decimal

import quorate


@quorate.task("shop.total", retry=quorate.Retry(max=3), timeout=30)
def total(price: Decimal, quantity: int) -> Decimal:
    return price * quantity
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

from shop import total

from quorate.testing import Cluster


def test_total_survives_leader_partition(cluster: Cluster) -> None:
    cluster.register(total)
    handle = total.submit(price=Decimal("19.99"), quantity=3)
    with cluster.partition(cluster.leader):
        cluster.run(30)  # virtual seconds
    assert handle.result(timeout=60) == Decimal("59.97")
"""

FILES = {"shop.py": HANDLER, "cluster.yaml": CLUSTER, "test_shop.py": TEST}

NEXT_STEPS = """
Start a development cluster, then submit a task from a second terminal:

  quorate dev shop
  quorate submit shop.total price=19.99 quantity=3 --wait

Run the test with `pytest`, or start three peers with `quorate up cluster.yaml`."""


@click.command(epilog=examples("init"))
def init() -> None:
    """Create a handler, a cluster file and a test.

    The command writes shop.py, cluster.yaml and test_shop.py in the current directory. If one of them exists, it writes
    nothing.
    """
    if existing := [name for name in FILES if os.path.lexists(name)]:
        hint = "No files were written. Run `quorate init` in an empty directory."
        raise CommandError(f"refusing to overwrite {', '.join(existing)}", hint, ExitCode.REJECTED)
    for name, text in FILES.items():
        with Path(name).open("x", encoding="utf-8") as file:
            file.write(text)
        click.echo(f"Created {name}")
    click.echo(NEXT_STEPS)
