"""Print the demo's result tables."""

from collections.abc import Sequence

from rich.console import Console
from rich.table import Table

from examples.orders.checks.books import CheckResult
from examples.orders.retail import Anomalies


def print_anomalies(console: Console, anomalies: Anomalies) -> None:
    table = Table(title="Irregularities in the input file", title_justify="left")
    table.add_column("irregularity")
    table.add_column("count", justify="right")
    table.add_column("handling")
    for anomaly, count, handled in anomalies.describe():
        table.add_row(anomaly, f"{count:,}", handled)
    console.print(table)


def print_results(console: Console, results: Sequence[CheckResult]) -> None:
    table = Table(title="Audit", title_justify="left")
    table.add_column("check")
    table.add_column("result")
    table.add_column("details")
    for result in results:
        table.add_row(result.name, "[green]ok[/]" if result.ok else "[bold red]FAILED[/]", result.detail)
    console.print(table)
