"""Run the benchmarks and compare each measurement with its target.

Usage: python -m bench [CASE ...] [--quick] [--size N] [-o FILE] [--dir DIRECTORY]
"""

import os
import platform
import time
from pathlib import Path

import click
import msgspec

from bench import probes
from bench.cases import BenchOptions, Case
from bench.cases.contention import contention
from bench.cases.cpu_bound import cpu_bound
from bench.cases.dashboard import dashboard_history, dashboard_load
from bench.cases.edge import slow_disk, slow_link
from bench.cases.failover import failover
from bench.cases.group_size import group_size
from bench.cases.idle_time import idle_time
from bench.cases.large_tasks import large_tasks
from bench.cases.million import million
from bench.cases.neighbours import neighbours
from bench.cases.rejoin import rejoin
from bench.cases.reloads import reloads
from bench.cases.rolling_restart import measure_rolling_restart
from bench.cases.shards import forwarding, shard_cpu, shard_traffic
from bench.cases.start_latency import start_latency
from bench.cases.takeover import takeover
from bench.cases.testing_modes import testing_modes
from bench.cases.transactions import transactions
from bench.cases.workers import worker_churn, worker_count, worker_start
from bench.cases.workflows import restart_backlog, sleeping_workflows, timer_storm, workflow_length
from bench.measurement import HEADER, Measurement, format_row, to_json

CASES: dict[str, Case] = {
    "workflow-length": workflow_length,
    "restart-backlog": restart_backlog,
    "sleeping-workflows": sleeping_workflows,
    "timer-storm": timer_storm,
    "neighbours": neighbours,
    "slow-disk": slow_disk,
    "slow-link": slow_link,
    "failover": failover,
    "takeover": takeover,
    "rolling-restart": measure_rolling_restart,
    "reloads": reloads,
    "rejoin": rejoin,
    "million": million,
    "large-tasks": large_tasks,
    "cpu-bound": cpu_bound,
    "start-latency": start_latency,
    "contention": contention,
    "group-size": group_size,
    "worker-churn": worker_churn,
    "worker-count": worker_count,
    "worker-start": worker_start,
    "shard-cpu": shard_cpu,
    "shard-traffic": shard_traffic,
    "forwarding": forwarding,
    "dashboard-history": dashboard_history,
    "dashboard-load": dashboard_load,
    "idle-time": idle_time,
    "testing-modes": testing_modes,
    "transactions": transactions,
}


@click.command()
@click.argument("cases", nargs=-1, type=click.Choice(list(CASES)))
@click.option("--quick", is_flag=True, help="Use shorter, less precise runs.")
@click.option("--size", type=click.IntRange(1), help="The number of workflows, workers or tasks. See README.md.")
@click.option(
    "-o", "--output", type=click.Path(dir_okay=False, path_type=Path), help="Also write the results to this JSON file."
)
@click.option(
    "--dir",
    "directory",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    default=Path(__file__).parent,
    help="Directory for temporary peer data, on the disk under test. Defaults to bench/.",
)
def main(cases: tuple[str, ...], quick: bool, size: int | None, output: Path | None, directory: Path) -> None:
    """Run the benchmark CASES, or all cases by default."""
    host = _describe_host(directory)
    for name, value in host.items():
        click.echo(f"{name:28} {value}")
    click.echo("\n" + HEADER)
    measurements: list[Measurement] = []
    for name in cases or CASES:
        for measurement in CASES[name](BenchOptions(directory, quick, size)):
            measurements.append(measurement)
            click.echo(format_row(measurement))
    if output is not None:
        report = {"host": host, "quick": quick, "measurements": [to_json(measurement) for measurement in measurements]}
        output.write_bytes(msgspec.json.format(msgspec.json.encode(report), indent=1))


def _describe_host(directory: Path) -> dict[str, object]:
    return {
        "at": time.strftime("%Y-%m-%d %H:%M:%S"),
        "python": platform.python_version(),
        "cores": os.cpu_count(),
        "load average, 1 min": round(os.getloadavg()[0], 2),
        "idle cores (spinning)": round(probes.idle_cores(), 2),
        "Python function call, ns": round(probes.call_ns(), 1),
        "fdatasync of 4 KiB, p50 ms": round(probes.flush_ms(directory), 3),
        "loopback round trip, p50 us": round(probes.round_trip_us(), 1),
    }


if __name__ == "__main__":
    main()
