"""The entry point of the orders demo. See README.md."""

import asyncio
import shutil
import signal
import sys
import tempfile
from functools import partial
from pathlib import Path

import click
from rich.console import Console

from examples.orders.demo import explore
from examples.orders.demo.api import DemoError
from examples.orders.demo.progress import open_display
from examples.orders.demo.report import print_anomalies, print_results
from examples.orders.demo.run import DemoResult, run
from examples.orders.expectations import expectation_of, obstacle_of
from examples.orders.generator import generate
from examples.orders.order import Order, read_ndjson, write_ndjson
from examples.orders.retail import read_retail
from quorate import QuorateError

INTRODUCTION = """\
[bold]Quorate demo: order processing on three peers[/]

Each sale is a saga of three tasks: pay, reserve stock and ship. If a step
fails permanently, the earlier steps are undone. The demo injects three faults:

  1. The payment gateway goes down.
  2. The leader is killed.
  3. Another peer is frozen until its lease expires.

A final audit compares the orders with the payment, stock and shipping records.
"""
DEFAULT_ORDERS = 5_000
MIN_ORDERS = 300
"""The minimum number of orders. With fewer, the demo would finish before a fault could interrupt any work."""


@click.command(help="Process orders on three peers, kill the leader, freeze another peer, and audit the results.")
@click.option(
    "--orders",
    "count",
    type=click.IntRange(MIN_ORDERS, 1_000_000),
    envvar="ORDERS",
    help=f"Number of orders to generate (default: {DEFAULT_ORDERS:,}, or {explore.ORDERS:,} with --explore).",
)
@click.option(
    "--input",
    "source",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    envvar="INPUT",
    help="Read orders from an NDJSON file or from the UCI Online Retail CSV file instead of generating them.",
)
@click.option(
    "--seed",
    type=int,
    default=2011,
    show_default=True,
    envvar="SEED",
    help="Seed for the orders and the gateway's faults.",
)
@click.option(
    "--no-key-check",
    is_flag=True,
    help="Make the payment gateway ignore idempotency keys, to show that the audit detects double charges.",
)
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path, file_okay=False),
    help="New or empty directory for data and logs (default: a temporary directory).",
)
@click.option("--keep", is_flag=True, help="Keep the data directory after a successful run.")
@click.option(
    "--explore",
    "exploring",
    is_flag=True,
    help="Instead of the audited run, keep the cluster under a light load until Ctrl-C, to explore the dashboard.",
)
def main(
    *,
    count: int | None,
    source: Path | None,
    seed: int,
    no_key_check: bool,
    data_dir: Path | None,
    keep: bool,
    exploring: bool,
) -> None:
    if exploring and no_key_check:
        raise click.UsageError("--no-key-check makes the audit fail, but --explore runs no audit; omit one of them")
    # A shell starts background commands with SIGINT ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    # Treat SIGTERM like Ctrl-C, so that child processes are stopped first.
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    console = Console()
    directory = _prepare_directory(data_dir)
    try:
        submissions = _load_orders(console, source, count or (explore.ORDERS if exploring else DEFAULT_ORDERS), seed)
        (directory / "orders.ndjson").write_bytes(b"".join(write_ndjson(submissions)))
        if exploring:
            _explore(console, submissions, directory, seed)
            _clean_up(console, directory, keep=keep)
            return
        result = _run_demo(console, submissions, directory, seed, key_check=not no_key_check)
    except KeyboardInterrupt:
        console.print(f"\nThe demo was interrupted, and all peers were stopped. Data and logs are in {directory}")
        sys.exit(130)
    except (DemoError, QuorateError, ValueError, OSError) as error:
        console.print(f"[bold red]The demo failed:[/] {error}", highlight=False)
        console.print(f"Data and logs are in {directory}", highlight=False)
        sys.exit(1)
    print_results(console, result.checks)
    ok = all(check.ok for check in result.checks)
    console.print(_summary(result), highlight=False)
    console.print("To explore the dashboard of a cluster that keeps running, use `make explore` (or --explore).")
    _clean_up(console, directory, keep=keep or not ok)
    sys.exit(0 if ok else 1)


def _clean_up(console: Console, directory: Path, *, keep: bool) -> None:
    if keep:
        console.print(f"Data and logs are in {directory}", highlight=False)
    else:
        shutil.rmtree(directory)


def _prepare_directory(requested: Path | None) -> Path:
    if requested is None:
        return Path(tempfile.mkdtemp(prefix="quorate-orders-"))
    requested.mkdir(parents=True, exist_ok=True)
    if any(requested.iterdir()):
        raise click.BadParameter(f"{requested} is not empty; choose a new or empty directory", param_hint="--data-dir")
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
        raise ValueError(f"{source} contains no orders")
    return submissions


def _run_demo(console: Console, submissions: list[Order], directory: Path, seed: int, *, key_check: bool) -> DemoResult:
    orders = {order.number: order for order in submissions}
    steps = sum(expectation_of(order, obstacle_of(seed, order)).attempted for order in orders.values())
    vips = sum(order.vip for order in orders.values())
    console.print(INTRODUCTION, highlight=False)
    console.print(
        (
            f"Workload: {len(orders):,} orders ({vips:,} VIP), {len(submissions) - len(orders):,} duplicate "
            f"submissions, about {steps:,} tasks"
        )
        + ("" if key_check else "; the gateway ignores idempotency keys"),
        highlight=False,
    )
    display = open_display(console, len(orders), steps)
    try:
        return asyncio.run(run(submissions, directory, seed, display, key_check=key_check))
    except BaseExceptionGroup as group:
        raise _first_error(group) from group
    finally:
        display.close()


def _explore(console: Console, submissions: list[Order], directory: Path, seed: int) -> None:
    log = partial(console.print, highlight=False, soft_wrap=True)
    try:
        asyncio.run(explore.explore(submissions, directory, seed, log))
    except KeyboardInterrupt:
        log("\nAll peers were stopped.")
    except BaseExceptionGroup as group:
        raise _first_error(group) from group


def _first_error(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the first error in an exception group. That error made asyncio cancel the demo's other coroutines."""
    error: BaseException = group
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def _summary(result: DemoResult) -> str:
    failed = [check.name for check in result.checks if not check.ok]
    rate = result.steps / result.seconds
    return f"Processed {result.steps:,} tasks in {result.seconds:.1f} s ({rate:,.0f} per second).\n" + _verdict(failed)


def _verdict(failed: list[str]) -> str:
    if failed:
        return f"The audit FAILED: {', '.join(failed)}."
    return "The books balance. No order was lost, charged twice or left half done."


if __name__ == "__main__":
    main()
