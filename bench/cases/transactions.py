"""The time of a Django request that saves a row and submits a task, with the peer running and with it stopped.

The application uses SQLite. Each run is a new process, and the two kinds of run alternate.
"""

import os
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from bench.cases import BenchOptions
from bench.cluster import BenchCluster
from bench.measurement import Measurement
from bench.probes import monitor_host

WARM_UP = 20
PAUSE_S = 0.01
"""The time between requests. It makes a run span several attempts of the relay."""

urlpatterns: list[Any] = []


def transactions(options: BenchOptions) -> Iterator[Measurement]:
    pairs, count = options.choose(5, 2), options.choose(500, 200)
    usual, stopped = [], []
    with BenchCluster(options.directory, peers="a") as cluster, monitor_host(options.directory) as monitor:
        for pair in range(pairs):
            usual.append(_time_requests(cluster, f"usual-{pair}", count))
            cluster.stop("a")
            stopped.append(_time_requests(cluster, f"stopped-{pair}", count))
            cluster.start("a")
            cluster.wait_until_ready()
    host = monitor.host
    ratio = statistics.median(down / up for down, up in zip(stopped, usual, strict=True))
    yield Measurement("transactions", "mean request with the peer running", statistics.median(usual), "ms", host)
    yield Measurement("transactions", "mean request with the peer stopped", statistics.median(stopped), "ms", host)
    yield Measurement("transactions", "  stopped / running, median of the pairs", ratio, "x", host, 1.2)


def _time_requests(cluster: BenchCluster, name: str, count: int) -> float:
    command = [sys.executable, "-m", __name__, str(cluster.directory / f"{name}.sqlite3"), str(count)]
    environment = {**os.environ, "QUORATE_ENDPOINTS": ",".join(cluster.urls)}
    return float(subprocess.run(command, env=environment, capture_output=True, check=True).stdout)


def _serve_requests(database: Path, count: int) -> float:
    """Return the mean time of a request in milliseconds. Unlike the median, it shows a single long wait."""
    import django
    from django.conf import settings
    from django.core.management import call_command
    from django.db import connection
    from django.http import HttpResponse
    from django.test import Client
    from django.urls import path

    import quorate

    @quorate.task("bench.confirm")
    def confirm() -> None:
        pass

    def create_order(_request: object) -> Any:
        with connection.cursor() as cursor:
            cursor.execute("INSERT INTO orders VALUES (%s)", [confirm.options(allow_unknown_handler=True).submit().id])
        return HttpResponse(status=201)

    sqlite = {"ENGINE": "django.db.backends.sqlite3", "NAME": database, "ATOMIC_REQUESTS": True}
    apps = ["quorate.contrib.django"]
    settings.configure(DATABASES={"default": sqlite}, INSTALLED_APPS=apps, ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"])
    django.setup()
    call_command("migrate", verbosity=0)
    connection.cursor().execute("CREATE TABLE orders (task text)")
    urlpatterns.append(path("orders", create_order))
    client, times_ms = Client(), []
    for _ in range(WARM_UP + count):
        started_at = time.perf_counter()
        assert client.post("/orders").status_code == 201
        times_ms.append((time.perf_counter() - started_at) * 1000)
        time.sleep(PAUSE_S)
    return statistics.mean(times_ms[WARM_UP:])


if __name__ == "__main__":
    print(_serve_requests(Path(sys.argv[1]), int(sys.argv[2])))
