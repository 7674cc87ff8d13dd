"""The entry point of the orders demo. See README.md."""

import asyncio
import shutil
import signal
import sys
import tempfile
from pathlib import Path

import click
from rich.console import Console

from examples.orders.demo.api import DemoError
from examples.orders.demo.progress import open_display
from examples.orders.demo.report import print_anomalies, print_results
from examples.orders.demo.run import DemoResult, run
from examples.orders.expectations import expectation_of, obstacle_of
from examples.orders.generator import generate
from examples.orders.order import Order, read_ndjson, write_ndjson
from examples.orders.retail import read_retail

MIN_ORDERS = 300
"""With fewer orders, the work would finish before a fault could interrupt it."""


@click.command(
    help="Orders through three peers, with the leader killed and another peer frozen; then the books are checked."
)
@click.option(
    "--orders",
    "count",
    type=click.IntRange(MIN_ORDERS, 1_000_000),
    default=5_000,
    show_default=True,
    envvar="ORDERS",
    help="How many to generate.",
)
@click.option(
    "--input",
    "source",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    envvar="INPUT",
    help='Instead: orders as NDJSON, or the UCI "Online Retail" CSV, per item or per invoice.',
)
@click.option(
    "--seed",
    type=int,
    default=2011,
    show_default=True,
    envvar="SEED",
    help="Of the orders and of the gateway's faults.",
)
@click.option("--no-key-check", is_flag=True, help="The gateway ignores idempotency keys: the books must fail.")
@click.option(
    "--data-folder",
    type=click.Path(path_type=Path, file_okay=False),
    help="Where everything is written; empty or new. Default: a temporary folder.",
)
@click.option("--keep", is_flag=True, help="Leave the folder behind also when all is well.")
def main(count: int, source: Path | None, seed: int, no_key_check: bool, data_folder: Path | None, keep: bool) -> None:
    # Treat SIGTERM like Ctrl-C, so that child processes are stopped first.
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    console = Console()
    directory = _prepare_directory(data_folder)
    try:
        submissions = _load_orders(console, source, count, seed)
        (directory / "orders.ndjson").write_bytes(b"".join(write_ndjson(submissions)))
        result = _run_demo(console, submissions, directory, seed, key_check=not no_key_check)
    except KeyboardInterrupt:
        console.print(f"\nStopped before the end, and with it every peer. What was written is in {directory}")
        sys.exit(130)
    except (DemoError, ValueError, OSError) as error:
        console.print(f"[bold red]The demo failed:[/] {error}", highlight=False)
        console.print(f"Everything that was written is in {directory}", highlight=False)
        sys.exit(1)
    print_results(console, result.findings)
    ok = all(check.ok for check in result.findings)
    console.print(_summary(result), highlight=False)
    if keep or not ok:
        console.print(f"Ledger, shelves, parcels, attempts and logs are in {directory}", highlight=False)
    else:
        shutil.rmtree(directory)
    sys.exit(0 if ok else 1)


def _prepare_directory(requested: Path | None) -> Path:
    if requested is None:
        return Path(tempfile.mkdtemp(prefix="quorate-orders-"))
    requested.mkdir(parents=True, exist_ok=True)
    if any(requested.iterdir()):
        raise click.BadParameter(f"{requested} is not empty; the demo starts from nothing", param_hint="--data-folder")
    return requested.resolve()


def _load_orders(console: Console, source: Path | None, count: int, seed: int) -> list[Order]:
    if source is None:
        return list(generate(count, seed))
    if source.suffix.lower() != ".csv":
        with source.open("rb") as lines:
            return list(read_ndjson(lines))
    submissions, anomalies = read_retail(source)
    print_anomalies(console, anomalies)
    if not submissions:
        raise ValueError(f"{source}: no orders in it")
    return submissions


def _run_demo(console: Console, submissions: list[Order], directory: Path, seed: int, *, key_check: bool) -> DemoResult:
    orders = {order.number: order for order in submissions}
    steps = sum(expectation_of(order, obstacle_of(seed, order)).attempted for order in orders.values())
    vips = sum(order.vip for order in orders.values())
    console.print(
        f"{len(orders):,} orders ({vips:,} of VIPs, {len(submissions) - len(orders):,} submitted again), "
        f"{steps:,} steps" + ("" if key_check else "; the gateway does not look at idempotency keys"),
        highlight=False,
    )
    console.print(
        "A sale is a saga of steps (pay, reserve, ship), and each step is a task; what cannot be sent is undone. "
        "Three equal peers share them. First the payment gateway is down for a while, at a third of the orders the "
        "peer that leads is killed (kill -9), at half of them another is frozen (SIGSTOP). Then the books are checked "
        "against records that the cluster does not keep.",
        highlight=False,
    )
    display = open_display(console, len(orders), steps)
    try:
        return asyncio.run(run(submissions, directory, seed, display, key_check=key_check))
    except BaseExceptionGroup as group:
        raise _first_error(group) from group
    finally:
        display.close()


def _first_error(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the first error in an exception group, which caused the other tasks to be cancelled."""
    error: BaseException = group
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def _summary(result: DemoResult) -> str:
    failed = [check.name for check in result.findings if not check.ok]
    rate = result.steps / result.seconds
    return f"{result.steps:,} steps in {result.seconds:.1f} s ({rate:,.0f} a second). " + _verdict(failed)


def _verdict(failed: list[str]) -> str:
    if failed:
        return f"The books do NOT balance: {', '.join(failed)}."
    return "The books balance."


if __name__ == "__main__":
    main()
