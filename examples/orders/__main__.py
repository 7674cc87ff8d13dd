"""The command line of the orders demo. See README.md."""

import asyncio
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

import aiohttp
import click
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TimeElapsedColumn

from examples.orders.audit import CHECKS, Books, audit, observe
from examples.orders.deployment import deploy
from examples.orders.explore import explore
from examples.orders.partners import Partners
from examples.orders.scenario import Scenario
from examples.orders.shop import Order
from examples.orders.sources import generate, read_retail
from quorate import QuorateError

ORDERS, EXPLORE_ORDERS = 1_000, 50_000
MIN_ORDERS = 400
"""With fewer orders, a fault would find too little work to interrupt."""
MODULE = "examples.orders.shop"

console = Console(highlight=False, markup=False, soft_wrap=True)


@click.command(help="Process orders on three peers while the bank and the peers fail, and audit the results.")
@click.option("--orders", "count", type=click.IntRange(MIN_ORDERS), envvar="ORDERS", help="Number of orders.")
@click.option("--input", "source", type=click.Path(exists=True), envvar="INPUT", help="The Online Retail CSV file.")
@click.option("--seed", default=2011, envvar="SEED", help="Seed for the orders and the failures of the services.")
@click.option("--no-key-check", is_flag=True, help="Make the bank ignore idempotency keys, so that the audit fails.")
@click.option("--keep", is_flag=True, help="Keep the data and logs after a successful run.")
@click.option("--explore", "exploring", is_flag=True, help="Run under a light load until Ctrl-C, without an audit.")
def main(*, count: int | None, source: str | None, seed: int, no_key_check: bool, keep: bool, exploring: bool) -> None:
    # A shell starts background commands with SIGINT ignored. SIGTERM must also stop the peers first.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    orders = (
        read(Path(source))[:count] if source else generate(count or (EXPLORE_ORDERS if exploring else ORDERS), seed)
    )
    partners = Partners(orders, seed, check_keys=not no_key_check)
    directory, code = Path(tempfile.mkdtemp(prefix="quorate-orders-")), 1
    try:
        code = asyncio.run((run_explore if exploring else run_demo)(directory, partners, orders))
    except* KeyboardInterrupt:
        console.print("\nThe demo was interrupted, and all peers were stopped.")
        code = 0 if exploring else 130
    except* (OSError, QuorateError, aiohttp.ClientError) as errors:
        console.print(f"The demo failed: {errors.exceptions[0]}", style="bold red")
    if keep or code:
        console.print(f"Data and logs are in {directory}")
    else:
        shutil.rmtree(directory)
    sys.exit(code)


def read(source: Path) -> list[Order]:
    try:
        orders, notes = read_retail(source)
    except (ValueError, OSError) as error:
        raise click.ClickException(str(error)) from error
    console.print(f"In {source.name}:", *(f"{count:8,} {note}" for note, count in notes.items()), sep="\n")
    if len(orders) < MIN_ORDERS:
        raise click.ClickException(f"{source} contains {len(orders)} orders, but the demo needs at least {MIN_ORDERS}")
    return orders


async def run_explore(directory: Path, partners: Partners, orders: list[Order]) -> int:
    async with deploy(directory, partners, [MODULE, "examples.orders.back_office"]) as deployment:
        console.print(f"Open the dashboard at {deployment.urls['a']}/ui", style="bold")
        await explore(deployment, orders, console.print)
    return 0


async def run_demo(directory: Path, partners: Partners, orders: list[Order]) -> int:
    total, started_s = len(partners.orders), time.monotonic()
    console.print(f"Three peers run the workflows of examples/orders/shop.py for {total:,} orders.", style="bold")
    columns = ("Orders", BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
    with Progress(*columns, console=console, disable=not console.is_interactive, refresh_per_second=4) as progress:
        bar = progress.add_task("", total=total)

        def show(done: int) -> None:
            if progress.disable and 5 * done // total > 5 * progress.tasks[bar].completed // total:
                console.print(f"[{'#' * (20 * done // total):20}] {done:,} of {total:,} orders")
            progress.update(bar, completed=max(done, progress.tasks[bar].completed))

        async with deploy(directory, partners, [MODULE]) as deployment:
            console.print(f"Watch them in the dashboard at {deployment.urls['a']}/ui")
            books = await Scenario(deployment, console.print, show).run(orders)
    return print_verdict(books, time.monotonic() - started_s)


def print_verdict(books: Books, seconds: float) -> int:
    """Run the audit, print its result and return the exit code."""
    failures, unconfirmed = audit(books)
    console.print("\nObservations, which depend on the machine and its load:", *observe(books), sep="\n  ")
    if unconfirmed:
        reasons = (f"{name}: {reason}" for name, reason in unconfirmed.items())
        console.print("This run could not confirm these checks:", *reasons, sep="\n  ", style="yellow")
    if failures:
        console.print(f"\nThe audit FAILED {len(failures)} of {len(CHECKS)} checks.", style="bold red")
        for name, problems in failures.items():
            console.print(f"{name} ({len(problems):,}):", *problems[:3], sep="\n  ")
        return 1
    undone = sum(task.state == "failed" for task in books.tasks.values() if task.parent is None)
    repeated = sum(record.outcome == "repeated" for record in books.partners.records)
    passed = f"{len(CHECKS) - len(unconfirmed)} of" if unconfirmed else "All"
    console.print("\nThe books balance. No order was lost, charged twice or left half done.", style="bold green")
    console.print(
        f"In {seconds:.0f} s, {len(books.partners.orders) - undone:,} orders were completed and {undone:,} undone. "
        f"{repeated:,} steps ran again without a second effect.\n"
        f"{passed} {len(CHECKS)} checks passed. To look around a running cluster, use `make explore`."
    )
    return 0


if __name__ == "__main__":
    main()
