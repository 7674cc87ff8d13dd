"""Compare an idle lone peer that has `small_device: true` with an idle Celery worker and its Redis server.

Both systems run a task, and are then measured during the same period.

Usage: python -m bench.rivals.small_device
"""

import tempfile
import time
from pathlib import Path

import quorate
from bench.cluster import BenchCluster, wait_until
from bench.probes import precise_cpu_s_of_tree, pss_mb
from bench.rivals.apps import quorate_app
from bench.rivals.systems import start_celery
from quorate.node.workers.pool.worker import IDLE_TIMEOUT_S
from quorate.platforms.launcher import list_descendants

IDLE_S = 60.0
SETTINGS = {"small_device": True}


def main() -> None:
    with (
        tempfile.TemporaryDirectory() as directory,
        start_celery(Path(directory), "tasks") as celery,
        BenchCluster(Path(directory), modules=[quorate_app.__name__], settings=SETTINGS, peers=["a"]) as cluster,
        quorate.Client(cluster.urls) as client,
    ):
        peer = cluster.processes["a"].pid
        client.run(quorate_app.noop)
        wait_until(lambda: not list(list_descendants(peer)), 2 * IDLE_TIMEOUT_S, "the fork server to stop")
        _print_idle_cost({"Quorate": [peer], "Celery and Redis": [server.pid for server in celery.servers.values()]})
        started = time.perf_counter()
        client.run(quorate_app.noop)
        print(f"Quorate's next task took {time.perf_counter() - started:.2f} s.")


def _print_idle_cost(systems: dict[str, list[int]]) -> None:
    before_s = {name: sum(map(precise_cpu_s_of_tree, roots)) for name, roots in systems.items()}
    time.sleep(IDLE_S)
    for name, roots in systems.items():
        cpu_percent = 100 * (sum(map(precise_cpu_s_of_tree, roots)) - before_s[name]) / IDLE_S
        print(f"{name}: {cpu_percent:.3f}% of a core, {pss_mb(roots):.0f} MB (PSS)")


if __name__ == "__main__":
    main()
