"""Fail over from an active instance to a warm standby.

Run with `python -m examples.guide.standby examples/guide/cluster.yaml a`.
"""

import sqlite3
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import quorate
from quorate.guards import sql


class Candidate:
    """One instance of the service. In production, each instance would run on its own host."""

    def __init__(self, name: str, endpoints: tuple[str, ...], path: Path) -> None:
        self.name = name
        self.has_written = threading.Event()
        self.stop = threading.Event()
        self._endpoints = endpoints
        self._database_path = path

    def run(self) -> int:
        """Write invoices while this instance is the active one. When it is stopped, return how many it wrote."""
        with (
            quorate.Client(self._endpoints) as client,
            closing(sqlite3.connect(self._database_path, timeout=30)) as database,
        ):

            @quorate.standby(group="billing", task="invoices", client=client)
            def write_invoices(leadership: quorate.Leadership) -> int:
                written = 0
                while not leadership.lost and not self.stop.wait(0.01):
                    with database:
                        sql.check_fence(database, "invoices", leadership.fence)  # Rejects a stale instance.
                        database.execute("INSERT INTO invoices (writer) VALUES (?)", (self.name,))
                    written += 1
                    self.has_written.set()
                return written

            return write_invoices()


def run(client: quorate.Client, directory: Path) -> dict[str, Any]:
    path = directory / "invoices.db"
    with closing(sqlite3.connect(path)) as database, database:
        database.execute(sql.TABLE)
        database.execute("CREATE TABLE invoices (number INTEGER PRIMARY KEY, writer TEXT)")

    first, second = (Candidate(name, client.endpoints, path) for name in ("first", "second"))
    with ThreadPoolExecutor(2) as pool:
        active = pool.submit(first.run)
        first.has_written.wait(30)
        passive = pool.submit(second.run)
        worked_meanwhile = second.has_written.wait(0.5)
        first.stop.set()
        second.has_written.wait(30)
        second.stop.set()
        written = active.result(), passive.result()

    with closing(sqlite3.connect(path)) as database:
        writers = [writer for (writer,) in database.execute("SELECT writer FROM invoices ORDER BY number")]
    return {
        "the second wrote while the first did": worked_meanwhile,
        "both wrote": all(written),
        "one after the other": writers == ["first"] * written[0] + ["second"] * written[1],
    }


def main() -> None:
    file, peer_id = sys.argv[1:]
    with (
        quorate.Peer(file, peer_id, []) as peer,
        quorate.Client([peer.url]) as client,
        TemporaryDirectory() as directory,
    ):
        for label, value in run(client, Path(directory)).items():
            print(f"{label}: {value}")


if __name__ == "__main__":
    main()
