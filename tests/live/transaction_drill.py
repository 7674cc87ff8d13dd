"""A drill for transactional submissions: `python -m tests.live.transaction_drill --framework django`.

Two web processes commit orders, each with a task, and roll a tenth of them back. Some transactions also roll back a
savepoint, or signal a workflow. In each round, both processes are killed together with their relays at a random moment.
A peer is killed as well, and all peers in every third round. The tasks are then compared with the table of orders.
"""

import argparse
import random
import signal
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from sqlalchemy import NullPool, create_engine, text

import quorate
from tests.live import transaction_handlers as handlers
from tests.live.mariadb import run_mariadb
from tests.live.postgres import PostgresServer
from tests.live.processes import LiveCluster
from tests.live.transaction_app import FRAMEWORKS, PROCESSES, SIGNAL_EVERY, is_rolled_back, name_collector
from tests.polling import eventually

DATABASES = ("sqlite", "postgresql", "mysql")
WAIT_S = 240.0
SAMPLED_HANDLES = 50


@contextmanager
def open_database(kind: str, directory: Path) -> Iterator[str]:
    """Yield the SQLAlchemy URL of an empty database."""
    if kind == "sqlite":
        yield f"sqlite:///{directory}/site.sqlite3?timeout=60"
    elif kind == "mysql":
        with run_mariadb() as url:
            yield url
    else:
        with PostgresServer() as server:
            yield f"postgresql+psycopg://postgres@127.0.0.1:{server.port}/postgres"


class Site:
    """The web processes of one application."""

    def __init__(self, cluster: LiveCluster, framework: str, url: str) -> None:
        self._cluster = cluster
        self._command = [sys.executable, "-m", "tests.live.transaction_app", framework, url]
        self._engine = create_engine(url, poolclass=NullPool)
        self._start("create", "create")
        self.wait("create", 0)

    def start(self, end: int, ending: str) -> list[str]:
        return [self._start(f"web-{process}", str(process), str(end), ending) for process in range(PROCESSES)]

    def wait(self, name: str, *expected: int) -> None:
        assert self._cluster.processes.wait(name, WAIT_S) in expected, self._cluster.log(name)[-3000:]

    def query(self, statement: str) -> list[Any]:
        with self._engine.connect() as connection:
            return list(connection.execute(text(statement)))

    def count_undelivered(self) -> int:
        return int(self.query("SELECT COUNT(*) FROM quorate_submission")[0][0])

    def _start(self, name: str, *arguments: str) -> str:
        endpoints = ",".join(map(self._cluster.url, self._cluster.ids))
        environment = self._cluster.environment({"QUORATE_ENDPOINTS": endpoints})
        self._cluster.processes.start(name, [*self._command, *arguments], env=environment)
        return name


def run_drill(directory: Path, framework: str, database: str, transactions: int, rounds: int, peers: str) -> str:
    """Run the drill, assert its outcome and return a summary."""
    settings = f"modules: [{handlers.__name__}]\nworkers: {{processes: 1}}\n"
    with open_database(database, directory) as url, LiveCluster(directory, peers, settings).running() as cluster:
        site = Site(cluster, framework, url)
        for number in range(1, rounds + 1):
            _run_round(cluster, site, transactions * number // (rounds + 1), kills_all=number % 3 == 0)
        expected = [order for order in range(transactions) if not is_rolled_back(order)]
        names = site.start(transactions, "stay")

        def is_drained() -> bool:
            for name in names:
                assert cluster.processes.exit_code(name) is None, cluster.log(name)[-3000:]
            return site.query("SELECT COUNT(*) FROM orders")[0][0] == len(expected) and not site.count_undelivered()

        eventually(is_drained, WAIT_S, "every order is committed and delivered")
        with quorate.Client(list(map(cluster.url, cluster.ids)), timeout=WAIT_S) as client:
            _audit(client, dict(site.query("SELECT number, task FROM orders")), expected)
        for name in names:
            assert "Traceback" not in cluster.log(name), cluster.log(name)[-3000:]
    return f"{framework} on {database}: {len(expected):,} of {transactions:,} transactions committed, one task each"


def _run_round(cluster: LiveCluster, site: Site, end: int, *, kills_all: bool) -> None:
    committed = site.query("SELECT COUNT(*) FROM orders")[0][0]
    names = site.start(end, "crash")
    halfway = (committed + 0.9 * end) / 2

    def is_halfway() -> bool:
        has_ended = all(cluster.processes.exit_code(name) is not None for name in names)
        return bool(has_ended or site.query("SELECT COUNT(*) FROM orders")[0][0] >= halfway)

    eventually(is_halfway, WAIT_S, "the round is half over")
    victims = cluster.ids if kills_all else [random.choice(cluster.ids)]
    cluster.kill(*victims)
    for name in names:
        site.wait(name, -signal.SIGKILL, 0)
    cluster.start(*victims)
    cluster.wait_until_ready()


def _audit(client: quorate.Client, orders: dict[int, str], expected: list[int]) -> None:
    assert sorted(orders) == expected
    tasks = Counter(task.args["order"] for task in client.tasks(handler=handlers.confirm.name))
    assert not Counter(expected) - tasks, f"orders without a task: {Counter(expected) - tasks}"
    assert not tasks - Counter(expected), f"duplicate or rolled back tasks: {tasks - Counter(expected)}"
    for order in random.sample(expected, min(len(expected), SAMPLED_HANDLES)):
        assert client.task(orders[order]).result(WAIT_S) == order
    for process in range(PROCESSES):
        collector = client.find(handlers.collect, unique_key=name_collector(process))
        collector.signal(handlers.number, handlers.LAST)
        signalled = [order for order in expected if order % SIGNAL_EVERY == 0 and order % PROCESSES == process]
        assert collector.result(WAIT_S) == signalled


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--framework", choices=list(FRAMEWORKS), default="django")
    parser.add_argument("--database", choices=DATABASES, action="append", help="The default is all of them.")
    parser.add_argument("--transactions", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=9, help="How often processes are killed.")
    options = parser.parse_args()
    for database in options.database or DATABASES:
        with tempfile.TemporaryDirectory() as directory:
            summary = run_drill(
                Path(directory), options.framework, database, options.transactions, options.rounds, "abc"
            )
        sys.stdout.write(f"{summary}\n")


if __name__ == "__main__":
    main()
